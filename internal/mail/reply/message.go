package reply

// Replies to DATA and BDAT.
var (
	GoAhead = define(Entry{Code: 354, Text: "Go ahead, end with CRLF.CRLF", At: Data,
		When: "the client can send the message", Library: []string{"Go ahead. End your data with <CR><LF>.<CR><LF>"}})
	DataArgument = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "DATA takes no argument", At: Data,
		When: "the command has an argument", Library: []string{"DATA command should not have any arguments"}})
	RCPTRequired = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "Send RCPT first", At: Data,
		When: "no recipient was accepted; also to BDAT", Library: []string{"502 Missing RCPT TO command."}})
	MessageBeforeReply = define(Entry{Code: 421, Enhanced: "4.5.0", Text: "Message sent without waiting for 354, closing connection", At: Data,
		When: "DATA was refused, but the client has already sent more. That is the text of a message, and must not be taken for commands"})

	ChunkOk     = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "%d octets received", At: Chunk, When: "a chunk was received, and it is not the last one (RFC 3030 §2)"})
	ChunkSyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "Malformed BDAT, closing connection", At: Chunk,
		When: "the size is invalid, so the beginning of the next command cannot be found"})
	ChunkOrder = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "Only BDAT or RSET in the middle of a message", At: Chunk,
		When: "another command came between two chunks"})
)

// Replies to a message.
var (
	Queued = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "Ok: queued as %s", At: Message,
		When: "a majority has stored the message and its log entry. The text contains the queue id"})
	TooLarge = define(Entry{Code: 552, Enhanced: "5.3.4", Text: "Message is larger than %d bytes", At: Message,
		When: "the message is larger than `message-size-max` (RFC 1870); also to MAIL with SIZE, and to BDAT", Limit: "message-size-max"})
	MessageFraming = define(Entry{Code: 550, Enhanced: "5.6.11", Text: "Bare CR or LF, or NUL, in message", At: Message,
		When: "the message contains a NUL, or a CR or LF outside a CRLF, and the listener refuses such messages. By default it corrects them"})
	TooManyHops = define(Entry{Code: 554, Enhanced: "5.4.6", Text: "Too many hops, the message is in a loop", At: Message,
		When: "the message has more than `hops-max` Received fields (RFC 5321 §6.3)", Limit: "hops-max"})
	TooManyOwnHops = define(Entry{Code: 554, Enhanced: "5.4.6", Text: "The message has passed this system too often, it is in a loop", At: Message,
		When: "more than `own-hops-max` Received fields are from members of this boundary, so the message returns after it was sent", Limit: "own-hops-max"})
	MessageTimeout = define(Entry{Code: 421, Enhanced: "4.4.2", Text: "Timeout while receiving the message, closing connection", At: Message,
		When: "nothing came for `block-time`, the average rate was below `rate-min` bytes per second, or the transaction took longer than `transaction-time`", Limit: "transaction-time"})
	ConnectionLost = define(Entry{Code: 421, Enhanced: "4.4.2", Text: "Connection lost", At: Message,
		When: "the client has closed the connection; only in the log"})
	TemporaryFailure = define(Entry{Code: 451, Enhanced: "4.3.0", Text: "Temporary failure on this server, try again later", At: Message,
		When: "an unexpected error has occurred, which is in the log"})
)
