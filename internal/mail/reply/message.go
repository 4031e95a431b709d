package reply

// This file defines the SMTP replies to the transfer of a message.

// Replies to DATA and BDAT.
var (

	// GoAhead is sent when the client can send the message.
	GoAhead = define(Data, 354, "", "Go ahead, end with CRLF.CRLF").replacing("Go ahead. End your data with <CR><LF>.<CR><LF>")

	// DataArgument is sent when the command has an argument.
	DataArgument = define(Data, 501, "5.5.4", "DATA takes no argument").replacing("DATA command should not have any arguments")

	// RCPTRequired is sent when no recipient was accepted; also to BDAT.
	RCPTRequired = define(Data, 503, "5.5.1", "Send RCPT first").replacing("502 Missing RCPT TO command.")

	// MessageBeforeReply is sent when DATA was refused, but the client has already sent the text.
	MessageBeforeReply = define(Data, 421, "4.5.0", "Message sent without waiting for 354, closing connection")

	// ChunkOk is sent when a chunk was received, and it is not the last one (RFC 3030 §2).
	ChunkOk = define(Chunk, 250, "2.0.0", "%d octets received")

	// ChunkSyntax is sent when the size is invalid, so the beginning of the next command cannot be found.
	ChunkSyntax = define(Chunk, 501, "5.5.4", "Malformed BDAT, closing connection")

	// ChunkSequence is sent when another command came between two chunks.
	ChunkSequence = define(Chunk, 503, "5.5.1", "Only BDAT or RSET in the middle of a message")
)

// Replies to a message.
var (

	// Queued is sent when enough members have stored the message and its log entry.
	Queued = define(Message, 250, "2.0.0", "Ok: queued as %s")

	// TooLarge is sent when the message is larger than `message-size-max` (RFC 1870); also to MAIL with SIZE, and to BDAT.
	TooLarge = define(Message, 552, "5.3.4", "Message is larger than %d bytes").enforcing("message-size-max")

	// TooManyHops is sent when the message has more than `hops-max` Received fields (RFC 5321 §6.3).
	TooManyHops = define(Message, 554, "5.4.6", "Too many hops, the message is in a loop").enforcing("hops-max")

	// TooManyOwnHops is sent when more than `own-hops-max` Received fields are from this boundary.
	TooManyOwnHops = define(Message, 554, "5.4.6", "The message has passed this system too often, it is in a loop").
			enforcing("own-hops-max")

	// MessageTimeout is sent when nothing came for `block-time`, the average rate was below `rate-min` bytes per second, or the
	// transaction took longer than `transaction-time`.
	MessageTimeout = define(Message, 421, "4.4.2", "Timeout while receiving the message, closing connection").
			enforcing("transaction-time")

	// ConnectionLost is sent when the client has closed the connection; only in the log.
	ConnectionLost = define(Message, 421, "4.4.2", "Connection lost")

	// TemporaryFailure is sent when an unexpected error has occurred, which is in the log.
	TemporaryFailure = define(Message, 451, "4.3.0", "Temporary failure on this server, try again later")
)
