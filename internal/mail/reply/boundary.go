package reply

// These replies are used when a problem with this member or with the cluster
// prevents us from taking responsibility for a message.
//
// Accepting a message takes two steps. First its content is stored on enough
// members, including the one that received it (the primary) and normally the
// shadow server. This is called the upload. Then a Raft log entry is committed,
// which requires a majority of the voting members.
//
// A member must also hold a lease. It loses the lease if it's cut off from the
// Raft leader, and stops accepting mail if an administrator drains it.

// Replies to new connections and MAIL while the member isn't accepting mail.
// The client should try another member.
var (
	// ClosingSessions is sent when the member is shutting down and its SMTP server is
	// closing sessions. Also applies to MAIL and to sessions with no
	// transaction in progress.
	ClosingSessions = define(Connect, 421, "4.3.2", "Service is shutting down, try another server")

	// ShuttingDown is sent when the member has just started to shut down, and
	// its SMTP server isn't closing sessions yet.
	ShuttingDown = define(Connect, 421, "4.3.2", "Server is shutting down, try another server")

	// NoLease is sent when the member doesn't hold a lease from the leader.
	NoLease = define(Connect, 421, "4.3.2", "Server is not connected to a quorum, try another server")

	// NoVoters is sent when fewer than `min-voters` members have joined, or
	// a new cluster hasn't applied its `settings-file` yet.
	NoVoters = define(Connect, 421, "4.3.2", "Cluster is still being set up, try again later")

	// NotAccepting is sent when the member is drained, marked as down or not yet a
	// voter.
	NotAccepting = define(Connect, 421, "4.3.2", "Server is not accepting mail, try another server")

	// PrimaryNotAccepting is sent when the member was drained or marked as down while
	// receiving the message.
	PrimaryNotAccepting = define(Message, 421, "4.3.2", "Server has stopped accepting mail, try another server")
)

// Replies to DATA, BDAT and the end of the message when resources are low.
var (
	// NoSpace is sent when every member that could store the second copy is
	// down or out of space, and at least one is out of space.
	NoSpace = define(Data, 452, "4.3.1", "Insufficient storage on other members, try again later")

	// DiskFull is sent when free disk space is below `disk.space-min`.
	DiskFull = define(Data, 452, "4.3.1", "Disk on %s is almost full, try another server").enforcingSetting("space-min")

	// ShareUsed is sent when free disk space is below twice `disk.space-medium` and
	// the client's network or user is
	// [using more space than remains free](../queue/disk-space.md#plan-disk-space).
	ShareUsed = define(Data, 452, "4.3.1", "Disk space is low and you have used up your share, try again later").
			enforcingSetting("space-medium")

	// MemoryLow is sent when the process's memory usage exceeds
	// `pressure.memory-high`.
	MemoryLow = define(Data, 452, "4.3.1", "%s is low on memory, try another server").enforcingSetting("memory-high")

	// QueueFull is sent when the number of active messages exceeds
	// `pressure.queue-high`.
	QueueFull = define(Data, 452, "4.3.1", "Queue on %s is full, try another server").enforcingSetting("queue-high")
)

// Replies to a complete message that could not be stored safely.
var (
	// CommitTimeout is sent when the log entry isn't committed within
	// `commit-timeout`.
	CommitTimeout = define(Message, 421, "4.3.2", "Timeout waiting for a quorum, try another server")

	// NoQuorum is sent when too few members could store the message and this member
	// has lost its lease.
	NoQuorum = define(Message, 421, "4.3.2", "Lost connection to a quorum, try another server")

	// NoMajority is sent when the message content couldn't be replicated to enough
	// members.
	NoMajority = define(Message, 451, "4.4.0", "Too few members could store the message, try again later")

	// NoShadow is sent when enough members store the message, but no eligible
	// shadow server does so within `commit-timeout`.
	NoShadow = define(Message, 451, "4.4.0", "No other member could store the shadow message, try again later")

	// TooFewHolders is sent when too few voters hold the message content at the time
	// the log entry is applied.
	TooFewHolders = define(Message, 451, "4.4.0", "Message stored on only %d of %d members, try again later")

	// PrimaryWithoutContent is sent when the receiving member couldn't write the
	// message to its own disk.
	PrimaryWithoutContent = define(Message, 451, "4.4.0", "Receiving member could not store the message, try again later")

	// UploadExpired is sent when the log entry is applied more than ten minutes after
	// the end of the message, by which time the content may have been deleted.
	UploadExpired = define(Message, 451, "4.3.0", "Upload has expired, send the message again")

	// ClocksDiffer is sent when the upload's expiration time is too far ahead of the
	// cluster's clock.
	ClocksDiffer = define(Message, 451, "4.3.0", "Clock skew between members is too large, try again later")

	// MessageWithoutRecipients is sent when the log entry has no recipients. The
	// checks at RCPT and DATA should prevent this.
	MessageWithoutRecipients = define(Message, 554, "5.5.1", "No recipients")

	// RecipientsAboveLimit is sent when the message exceeds the cluster's recipient
	// limit.
	RecipientsAboveLimit = define(Message, 452, "4.5.3", "Message has %d recipients, maximum is %d")
)
