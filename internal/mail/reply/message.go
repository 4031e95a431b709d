package reply

// This file defines the SMTP replies to the transfer of a message. When states the condition of each reply, and goes
// into docs/smtp.md. See Entry for the other fields.

// Replies to DATA and BDAT.
var (
	GoAhead = define(Entry{
		Code: 354, At: Data,
		Text:    "Go ahead, end with CRLF.CRLF",
		When:    "the client can send the message",
		Library: []string{"Go ahead. End your data with <CR><LF>.<CR><LF>"},
	})
	DataArgument = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: Data,
		Text:    "DATA takes no argument",
		When:    "the command has an argument",
		Library: []string{"DATA command should not have any arguments"},
	})
	RCPTRequired = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Data,
		Text:    "Send RCPT first",
		When:    "no recipient was accepted; also to BDAT",
		Library: []string{"502 Missing RCPT TO command."},
	})
	MessageBeforeReply = define(Entry{
		Code: 421, Enhanced: "4.5.0", At: Data,
		Text: "Message sent without waiting for 354, closing connection",
		When: "DATA was refused, but the client has already sent the text",
	})

	ChunkOk = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Chunk,
		Text: "%d octets received",
		When: "a chunk was received, and it is not the last one (RFC 3030 §2)",
	})
	ChunkSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: Chunk,
		Text: "Malformed BDAT, closing connection",
		When: "the size is invalid, so the beginning of the next command cannot be found",
	})
	ChunkSequence = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Chunk,
		Text: "Only BDAT or RSET in the middle of a message",
		When: "another command came between two chunks",
	})
)

// Replies to a message.
var (
	Queued = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Message,
		Text: "Ok: queued as %s",
		When: "enough members have stored the message and its log entry",
	})
	TooLarge = define(Entry{
		Code: 552, Enhanced: "5.3.4", At: Message, Limit: "message-size-max",
		Text: "Message is larger than %d bytes",
		When: "the message is larger than `message-size-max` (RFC 1870); also to MAIL with SIZE, and to BDAT",
	})
	MessageFraming = define(Entry{
		Code: 550, Enhanced: "5.6.11", At: Message,
		Text: "Bare CR or LF, or NUL, in message",
		When: "the message contains a NUL, or a CR or LF outside a CRLF, and the listener refuses such messages. By default it corrects them",
	})
	TooManyHops = define(Entry{
		Code: 554, Enhanced: "5.4.6", At: Message, Limit: "hops-max",
		Text: "Too many hops, the message is in a loop",
		When: "the message has more than `hops-max` Received fields (RFC 5321 §6.3)",
	})
	TooManyOwnHops = define(Entry{
		Code: 554, Enhanced: "5.4.6", At: Message, Limit: "own-hops-max",
		Text: "The message has passed this system too often, it is in a loop",
		When: "more than `own-hops-max` Received fields are from this boundary",
	})
	MessageTimeout = define(Entry{
		Code: 421, Enhanced: "4.4.2", At: Message, Limit: "transaction-time",
		Text: "Timeout while receiving the message, closing connection",
		When: "nothing came for `block-time`, the average rate was below `rate-min` bytes per second, or the transaction took longer than `transaction-time`",
	})
	ConnectionLost = define(Entry{
		Code: 421, Enhanced: "4.4.2", At: Message,
		Text: "Connection lost",
		When: "the client has closed the connection; only in the log",
	})
	TemporaryFailure = define(Entry{
		Code: 451, Enhanced: "4.3.0", At: Message,
		Text: "Temporary failure on this server, try again later",
		When: "an unexpected error has occurred, which is in the log",
	})
)
