package reply

// Replies of a member that accepts no mail now, to a new connection and to MAIL. The client
// should try another member.
var (
	Stopping = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "Service is shutting down, try another server", At: Connect,
		When: "the member is stopping; also to MAIL, and to sessions without a transaction"})
	ShuttingDown = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "this server is shutting down; try another server", At: Connect,
		When: "the member begins to stop"})
	NoLease = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "this server is not connected to a quorum of its boundary; try another server", At: Connect,
		When: "the member has no lease"})
	NoVoters = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "the boundary is still being set up; try again later", At: Connect,
		When: "fewer than `min-voters` members have joined"})
	NotAccepting = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "this server accepts no mail now; try another server", At: Connect,
		When: "the member is drained, is not a voter yet, or is marked as down"})
	PrimaryNotAccepting = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "this member accepts no mail now; try another server", At: Message,
		When: "the member was drained or marked as down while it received the message"})
)

// Replies of a member that has no room, to DATA, BDAT and the end of the message.
var (
	DiskFull = define(Entry{Code: 452, Enhanced: "4.3.1", Text: "the disk of %s is almost full; try another server", At: Data,
		When: "less than `disk.space-min` is free", Limit: "space-min"})
	MemoryLow = define(Entry{Code: 452, Enhanced: "4.3.1", Text: "%s is short of memory; try another server", At: Data,
		When: "the process uses more memory than `pressure.memory-high`", Limit: "memory-high"})
	QueueFull = define(Entry{Code: 452, Enhanced: "4.3.1", Text: "the queue of %s is too long; try another server", At: Data,
		When: "there are more active messages than `pressure.queue-high`", Limit: "queue-high"})
)

// Replies to a complete message that could not be stored safely.
var (
	CommitTimeout = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "no quorum of the boundary answered in time; try another server", At: Message,
		When: "the log entry was not committed within `commit-timeout`"})
	NoQuorum = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "no connection to a quorum of the boundary; try another server", At: Message,
		When: "a majority could not store the content, and the member has lost its lease"})
	NoMajority = define(Entry{Code: 451, Enhanced: "4.4.0", Text: "too few members of the boundary could store the message; try again", At: Message,
		When: "a majority could not store the content"})
	NoShadow = define(Entry{Code: 451, Enhanced: "4.4.0", Text: "no other member could store the shadow message; try again", At: Message,
		When: "`reject-message-on-shadow-failure` is set, and no member that can be the shadow server has stored the content within `commit-timeout`"})
	TooFewCopies = define(Entry{Code: 451, Enhanced: "4.4.0", Text: "message stored on only %d of %d members; try again", At: Message,
		When: "a majority of the voters did not have the content any more when the log entry was applied"})
	TooFewFutureCopies = define(Entry{Code: 451, Enhanced: "4.4.0", Text: "message stored on only %d of %d future members; try again", At: Message,
		When: "the voters are being changed, and a majority of the new ones does not have the content"})
	PrimaryWithoutContent = define(Entry{Code: 451, Enhanced: "4.4.0", Text: "the member that accepted the message has not stored it; try again", At: Message,
		When: "the member that received the message could not store the content itself"})
	UploadExpired = define(Entry{Code: 451, Enhanced: "4.3.0", Text: "the upload has expired; send the message again", At: Message,
		When: "the log entry was applied more than ten minutes after the end of the message, so the content may have been deleted"})
	ClocksDiffer = define(Entry{Code: 451, Enhanced: "4.3.0", Text: "the clocks of the members differ too much; try again later", At: Message,
		When: "the content would be kept for too long without a log entry"})
	FilterChangesInvalid = define(Entry{Code: 451, Enhanced: "4.3.0", Text: "cannot store the header changes of a mail filter: %v", At: Message,
		When: "the changes are invalid or too large"})
	MessageWithoutRecipients = define(Entry{Code: 554, Enhanced: "5.5.1", Text: "no recipients", At: Message,
		When: "the log entry has no recipients, which RCPT and DATA prevent"})
	RecipientsAboveLimit = define(Entry{Code: 452, Enhanced: "4.5.3", Text: "%d recipients; at most %d in one message", At: Message,
		When: "the message has more recipients than the boundary allows"})
)
