package reply

// This file defines the SMTP replies of a member that cannot take responsibility for a message, because of
// its own condition or that of its boundary. A message is accepted in two steps: enough members store its content,
// and then a log entry is committed. A member without a lease has lost contact with the leader.
//
// When states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies of a member that accepts no mail now, to a new connection and to MAIL. The client
// should try another member.
var (
	Stopping = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "Service is shutting down, try another server",
		When: "the member is stopping; also to MAIL, and to sessions without a transaction",
	})
	ShuttingDown = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "this server is shutting down; try another server",
		When: "the member begins to stop",
	})
	NoLease = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "this server is not connected to a quorum of its boundary; try another server",
		When: "the member has no lease",
	})
	NoVoters = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "the boundary is still being set up; try again later",
		When: "fewer than `min-voters` members have joined",
	})
	NotAccepting = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "this server accepts no mail now; try another server",
		When: "the member is drained, is not a voter yet, or is marked as down",
	})
	PrimaryNotAccepting = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Message,
		Text: "this member accepts no mail now; try another server",
		When: "the member was drained or marked as down while it received the message",
	})
)

// Replies of a member that has no room, to DATA, BDAT and the end of the message.
var (
	NoRoom = define(Entry{
		Code: 452, Enhanced: "4.3.1", At: Data,
		Text: "no other member has room for the message; try again later",
		When: "the members that could be the second holder are down or full, and at least one is full",
	})
	DiskFull = define(Entry{
		Code: 452, Enhanced: "4.3.1", At: Data, Limit: "space-min",
		Text: "the disk of %s is almost full; try another server",
		When: "less than `disk.space-min` is free",
	})
	ShareUsed = define(Entry{
		Code: 452, Enhanced: "4.3.1", At: Data, Limit: "space-medium",
		Text: "disk space is short, and your share of it is used up; try again later",
		When: "less than twice `disk.space-medium` is free, and this network or user has [stored more than is left](safetynet.md#plan-disk-space)",
	})
	MemoryLow = define(Entry{
		Code: 452, Enhanced: "4.3.1", At: Data, Limit: "memory-high",
		Text: "%s is short of memory; try another server",
		When: "the process uses more memory than `pressure.memory-high`",
	})
	QueueFull = define(Entry{
		Code: 452, Enhanced: "4.3.1", At: Data, Limit: "queue-high",
		Text: "the queue of %s is too long; try another server",
		When: "there are more active messages than `pressure.queue-high`",
	})
)

// Replies to a complete message that could not be stored safely.
var (
	CommitTimeout = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Message,
		Text: "no quorum of the boundary answered in time; try another server",
		When: "the log entry was not committed within `commit-timeout`",
	})
	NoQuorum = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Message,
		Text: "no connection to a quorum of the boundary; try another server",
		When: "too few members could store the content, and the member has lost its lease",
	})
	NoMajority = define(Entry{
		Code: 451, Enhanced: "4.4.0", At: Message,
		Text: "too few members of the boundary could store the message; try again",
		When: "too few members could store the content",
	})
	NoShadow = define(Entry{
		Code: 451, Enhanced: "4.4.0", At: Message,
		Text: "no other member could store the shadow message; try again",
		When: "no possible shadow server has stored the content within `commit-timeout`",
	})
	TooFewHolders = define(Entry{
		Code: 451, Enhanced: "4.4.0", At: Message,
		Text: "message stored on only %d of %d members; try again",
		When: "too few voters had the content when the log entry was applied",
	})
	PrimaryWithoutContent = define(Entry{
		Code: 451, Enhanced: "4.4.0", At: Message,
		Text: "the member that accepted the message has not stored it; try again",
		When: "its own disk could not store the content",
	})
	UploadExpired = define(Entry{
		Code: 451, Enhanced: "4.3.0", At: Message,
		Text: "the upload has expired; send the message again",
		When: "the log entry was applied more than ten minutes after the end of the message, so the content may have been deleted",
	})
	ClocksDiffer = define(Entry{
		Code: 451, Enhanced: "4.3.0", At: Message,
		Text: "the clocks of the members differ too much; try again later",
		When: "the content would be kept for too long without a log entry",
	})
	MessageWithoutRecipients = define(Entry{
		Code: 554, Enhanced: "5.5.1", At: Message,
		Text: "no recipients",
		When: "the log entry has no recipients, which RCPT and DATA prevent",
	})
	RecipientsAboveLimit = define(Entry{
		Code: 452, Enhanced: "4.5.3", At: Message,
		Text: "%d recipients; at most %d in one message",
		When: "the message has more recipients than the boundary allows",
	})
)
