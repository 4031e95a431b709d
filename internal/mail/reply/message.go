package reply

// Replies to DATA and BDAT.
var (
	// GoAhead is sent when the server is ready to receive the message.
	GoAhead = define(Data, 354, "", "Go ahead, end with CRLF.CRLF").replacingGoSMTP("Go ahead. End your data with <CR><LF>.<CR><LF>")

	// DataArgument is sent when the command has an argument.
	DataArgument = define(Data, 501, "5.5.4", "DATA takes no argument").replacingGoSMTP("DATA command should not have any arguments")

	// RCPTRequired is sent when no recipients have been accepted. Also applies to
	// BDAT.
	RCPTRequired = define(Data, 503, "5.5.1", "Send RCPT first").replacingGoSMTP("502 Missing RCPT TO command.")

	// MessageBeforeReply is sent when DATA is rejected but the client has already
	// started sending the message.
	MessageBeforeReply = define(Data, 421, "4.5.0", "Message sent without waiting for 354, closing connection")

	// ChunkOk is sent when a chunk other than the last is received (RFC 3030 §2).
	ChunkOk = define(Chunk, 250, "2.0.0", "%d octets received")

	// ChunkSyntax is sent when the chunk size is invalid, so the server can't tell
	// where the next command starts.
	ChunkSyntax = define(Chunk, 501, "5.5.4", "Malformed BDAT, closing connection")

	// ChunkSequence is sent when the client sends another command between chunks.
	ChunkSequence = define(Chunk, 503, "5.5.1", "Only BDAT or RSET allowed during message transfer")
)

// Replies at the end of the message.
var (
	// Queued is sent when enough members have stored the message and its log entry.
	Queued = define(Message, 250, "2.0.0", "Ok: queued as %s")

	// TooLarge is sent when the message exceeds `message-size-max` (RFC 1870). Also
	// applies to BDAT and to the SIZE parameter of MAIL.
	TooLarge = define(Message, 552, "5.3.4", "Message is larger than %d bytes").enforcingSetting("message-size-max")

	// TooManyHops is sent when the message has more than `hops-max` Received headers
	// (RFC 5321 §6.3).
	TooManyHops = define(Message, 554, "5.4.6", "Too many hops, mail loop detected").enforcingSetting("hops-max")

	// TooManyOwnHops is sent when the message has more than `own-hops-max` Received
	// headers from this cluster.
	TooManyOwnHops = define(Message, 554, "5.4.6", "Message has passed through this system too many times, mail loop detected").
			enforcingSetting("own-hops-max")

	// MessageTimeout is sent when no data arrives within `data-timeout`, the average
	// transfer rate falls below `rate-min` bytes per second, or the transaction
	// exceeds `transaction-timeout`.
	MessageTimeout = define(Message, 421, "4.4.2", "Timeout while receiving the message, closing connection").
			enforcingSetting("transaction-timeout")

	// ConnectionLost is sent when the client disconnects. This reply only appears in
	// the log.
	ConnectionLost = define(Message, 421, "4.4.2", "Connection lost")

	// TemporaryFailure is sent when an unexpected error occurs. See the log for
	// details.
	TemporaryFailure = define(Message, 451, "4.3.0", "Temporary failure on this server, try again later")
)
