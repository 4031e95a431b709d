package reply

// This file defines the SMTP replies of a member that cannot take responsibility for a message, because of
// its own condition or that of its boundary. A message is accepted in two steps: enough members store its content,
// and then a log entry is committed. A member without a lease has lost contact with the leader.

// Replies of a member that accepts no mail now, to a new connection and to MAIL. The client
// should try another member.
var (

	// Stopping is sent when the member is stopping; also to MAIL, and to sessions without a transaction.
	Stopping = define(Connect, 421, "4.3.2", "Service is shutting down, try another server")

	// ShuttingDown is sent when the member begins to stop.
	ShuttingDown = define(Connect, 421, "4.3.2", "this server is shutting down; try another server")

	// NoLease is sent when the member has no lease.
	NoLease = define(Connect, 421, "4.3.2", "this server is not connected to a quorum of its boundary; try another server")

	// NoVoters is sent when fewer than `min-voters` members have joined.
	NoVoters = define(Connect, 421, "4.3.2", "the boundary is still being set up; try again later")

	// NotAccepting is sent when the member is drained, is not a voter yet, or is marked as down.
	NotAccepting = define(Connect, 421, "4.3.2", "this server accepts no mail now; try another server")

	// PrimaryNotAccepting is sent when the member was drained or marked as down while it received the message.
	PrimaryNotAccepting = define(Message, 421, "4.3.2", "this member accepts no mail now; try another server")
)

// Replies of a member that has no room, to DATA, BDAT and the end of the message.
var (

	// NoRoom is sent when the members that could be the second holder are down or full, and at least one is full.
	NoRoom = define(Data, 452, "4.3.1", "no other member has room for the message; try again later")

	// DiskFull is sent when less than `disk.space-min` is free.
	DiskFull = define(Data, 452, "4.3.1", "the disk of %s is almost full; try another server").enforcing("space-min")

	// ShareUsed is sent when less than twice `disk.space-medium` is free, and this network or user has [stored more than is
	// left](../operations/safety-net.md#plan-disk-space).
	ShareUsed = define(Data, 452, "4.3.1", "disk space is short, and your share of it is used up; try again later").
			enforcing("space-medium")

	// MemoryLow is sent when the process uses more memory than `pressure.memory-high`.
	MemoryLow = define(Data, 452, "4.3.1", "%s is short of memory; try another server").enforcing("memory-high")

	// QueueFull is sent when there are more active messages than `pressure.queue-high`.
	QueueFull = define(Data, 452, "4.3.1", "the queue of %s is too long; try another server").enforcing("queue-high")
)

// Replies to a complete message that could not be stored safely.
var (

	// CommitTimeout is sent when the log entry was not committed within `commit-timeout`.
	CommitTimeout = define(Message, 421, "4.3.2", "no quorum of the boundary answered in time; try another server")

	// NoQuorum is sent when too few members could store the content, and the member has lost its lease.
	NoQuorum = define(Message, 421, "4.3.2", "no connection to a quorum of the boundary; try another server")

	// NoMajority is sent when too few members could store the content.
	NoMajority = define(Message, 451, "4.4.0", "too few members of the boundary could store the message; try again")

	// NoShadow is sent when no possible shadow server has stored the content within `commit-timeout`.
	NoShadow = define(Message, 451, "4.4.0", "no other member could store the shadow message; try again")

	// TooFewHolders is sent when too few voters had the content when the log entry was applied.
	TooFewHolders = define(Message, 451, "4.4.0", "message stored on only %d of %d members; try again")

	// PrimaryWithoutContent is sent when its own disk could not store the content.
	PrimaryWithoutContent = define(Message, 451, "4.4.0", "the member that accepted the message has not stored it; try again")

	// UploadExpired is sent when the log entry was applied more than ten minutes after the end of the message, so the content may
	// have been deleted.
	UploadExpired = define(Message, 451, "4.3.0", "the upload has expired; send the message again")

	// ClocksDiffer is sent when the content would be kept for too long without a log entry.
	ClocksDiffer = define(Message, 451, "4.3.0", "the clocks of the members differ too much; try again later")

	// MessageWithoutRecipients is sent when the log entry has no recipients, which RCPT and DATA prevent.
	MessageWithoutRecipients = define(Message, 554, "5.5.1", "no recipients")

	// RecipientsAboveLimit is sent when the message has more recipients than the boundary allows.
	RecipientsAboveLimit = define(Message, 452, "4.5.3", "%d recipients; at most %d in one message")
)
