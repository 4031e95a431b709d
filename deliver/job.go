package deliver

import (
	"slices"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Job is one message for one destination, along with the recipients that are
// due there. It carries everything except the content, so transports don't need
// to read the replicated state.
//
// A job with PendingDSNs doesn't deliver the message. It sends a delivery
// status notification (DSN) to the message's sender instead.
type Job struct {
	ID          mail.ID
	Content     mail.Content
	ReversePath string // empty for the null reverse-path
	EightBit    bool
	UTF8        bool
	EnvelopeID  string      // ENVID (RFC 3461 §4.4); may be empty
	Return      mail.Return // RET (RFC 3461 §4.3)
	// Trace records how the message was received, for the Received header.
	Trace mail.Trace
	// Fields holds the message's Message-ID, Date and Subject.
	Fields             mail.Fields
	Overlay            *mail.Overlay // header edits, or nil
	Accepted           mail.Time
	Expires            mail.Time
	RetrySchedule      []time.Duration // retry intervals, or nil for the default; see retryDelay
	Destination        Destination
	Recipients         []Recipient
	TotalRecipients    int // in the whole message, due or not; used to limit the size of report batches
	PendingDSNs        []PendingDSN
	NullSender         bool     // has a null (empty) ReversePath, so it never triggers a DSN
	ToNotificationHop  bool     // one of our own DSNs, routed to the server in the notification-next-hop setting
	SuppressDSN        bool     // set for resubmissions, which never trigger a DSN
	Faults             int      // consecutive attempts that crashed a member or hit an internal error
	Origin             mail.ID  // message this one was created from, or zero; see OriginalIDAndTime
	Header             []byte   // extra headers to prepend, as complete CRLF-terminated lines
	EnvelopeRecipients []string // as given by the client; the Received header names one if it's the only one

	// MayFold allows long lines to be folded for a smart host; see mail.Envelope.
	MayFold bool
	// AlertSender replaces the null sender and the From field for a smart host.
	// It's only set for our own DSNs and alerts.
	AlertSender AlertSender

	// Application is the policy of the message's application, if that's declared.
	Application directory.Application
	// LacksGrant is set if the next hop signs mail, but can't sign this message
	// because its declared application wasn't granted the From address.
	LacksGrant bool

	// AsOf is the log index of the state that the job was read from.
	AsOf uint64

	// MaxRecipients is the configured limit on recipients per transaction for a
	// mailbox server or a smart host with a rate limit, or zero if there is none.
	MaxRecipients int

	// ToSmartHost is set if the next hop relays our outgoing mail: the job uses
	// the default route, or the next hop has a credential or RetryRejected.
	ToSmartHost bool
	// RetryRejected is the next hop's setting; see Holds.
	RetryRejected bool

	IsDSN bool // one of our own DSNs
	// IsOwn is set for mail from one of our own clients, and for DSNs to them.
	// Everything else can be caused by outsiders.
	IsOwn bool
	// BounceIsBlocked is set if the sender couldn't be told while Destination is
	// failing: a bounce has no route or needs the same server, or the job is a DSN
	// itself. Like Outlook, it may be unset unless the job is for a smart host or
	// is about to expire.
	BounceIsBlocked bool
	Outlook         Outlook

	// The remaining fields are only set for resubmissions.
	ResubmitRequest uint64    // number of the resubmit request; zero for ordinary deliveries
	RequestedAt     mail.Time // when the request was created
	AllowDuplicates bool      // store the message even if the mailbox already has it
}

// Outlook describes how other mail has been faring at a job's destination.
type Outlook struct {
	// HasWorked is set if it has accepted mail since the job was last deferred, or
	// for a DSN, first deferred. For a next hop, only this member's mail counts.
	HasWorked  bool
	IsStalled  bool // a next hop keeps failing for several messages, and accepts none
	RejectsAll bool // a smart host seems to be rejecting our account, and not just outsiders' mail
}

// AlertSender is the sender of a DSN or alert for servers that reject the null
// sender.
type AlertSender struct {
	Name    string // display name; must not need quoting
	Address string // the alert-sender parameter; if empty, nothing is replaced
	// IsBorrowed is set if Address comes from a client instead, so we mustn't vouch for it.
	IsBorrowed bool
}

// Destination is where a job is delivered: either the active copy of one of our
// mailbox databases, or another mail system. It's resolved when the job becomes
// due.
type Destination struct {
	Key        mail.QueueKey  // the job's queue
	Addr       directory.Addr // such as lmtp://host:port, mx:domain or maildir:/path; empty if unresolved
	Database   string         // mailbox database name; empty for other mail systems
	Copy       string         // name of the database copy at Addr
	Activation uint64         // changes whenever a copy becomes active, as in a failover or restore
	IMAP       string         // the copy's IMAP address, for duplicate checks; may be empty
	IsResubmit bool           // a resubmission queue, which gets fewer connections than new mail
	// TookOverAt is when Copy replaced another active copy, or zero if it's the
	// first. Resubmissions are throttled for a minute after that.
	TookOverAt mail.Time
}

// IsMX reports whether the destination is a domain whose servers are found
// through MX records, and are therefore run by third parties.
func (dest Destination) IsMX() bool { return dest.Addr.IsMX() }

// Recipient is a recipient that is due for delivery.
type Recipient struct {
	Index    int    // position in the message's recipient list
	Address  string // address to deliver to
	Original string // address that the client gave in the envelope
	Detail   string // the "+detail" of user+detail@domain, if Address is user's mailbox
	Attempts int    // number of previous attempts
	// BaseAddress is the user's address, if Address is a subaddress under its
	// domain's delimiters.
	BaseAddress string
	// IsFirst is set if no earlier recipient of the message is pending at this
	// destination.
	IsFirst bool
	// Held is set if this next hop has rejected the recipient, and we kept it
	// queued (see Job.Holds). It stays set if later attempts fail in other ways.
	Held bool
	// RejectionDoubt is set if the last attempt was rejected, but we're
	// retrying in case the server's user database was down.
	RejectionDoubt mail.Doubt
	DSN            mail.DSNParams // notifications requested by the sender (RFC 3461)
	// RedirectedFrom holds the indexes of the recipients that were redirected
	// to this one. Any attempts in flight for them must end first.
	RedirectedFrom []int
	// BouncedByOperator means that Rejection comes from an operator rather than
	// an earlier failure, so the DSN always shows its text.
	BouncedByOperator bool
	Rejection         mail.Reply // only set in mail.FailQueue, where the recipient fails with this reply without an attempt

	// The remaining fields help transports avoid duplicates. They indicate,
	// with increasing certainty, that the mailbox already has the message.
	// Transports don't check for duplicates if Job.AllowDuplicates is set.

	// MayBeDuplicate is set if an earlier delivery can't be ruled out, as with a
	// retry, a resubmission or a message taken over from another member.
	MayBeDuplicate bool
	// InDoubt is set if an earlier attempt sent the whole message but didn't
	// get a clear reply, or went to a database copy that's no longer active.
	InDoubt bool
	// DeliveredBefore is set if some copy has accepted the message for this
	// mailbox, which means that the user's rules, such as vacation replies,
	// have already run.
	DeliveredBefore bool
}

// Mailbox returns r.Address without any "+detail", which it still has unless the
// directory lists the mailbox. The server may not treat the two alike, so the
// result is only suitable for counting, and must never be delivered to.
func (r *Recipient) Mailbox() string {
	if r.BaseAddress != "" {
		return r.BaseAddress
	}
	return mail.WithoutDetail(r.Address)
}

// PendingDSN is a success, delay or group expansion that the sender hasn't been
// notified of yet. Failures are bounced as part of the delivery instead.
//
// For a group expansion, Recipient is the group, and its Index refers to
// Job.EnvelopeRecipients.
type PendingDSN struct {
	Recipient
	Event       mail.Notify // mail.NotifySuccess, mail.NotifyDelay or groupExpanded
	Relayed     bool        // success only: passed to a mail system that won't notify the sender
	Reply       mail.Reply  // last reply for the recipient, if any
	Remote      string      // server that sent Reply
	LastAttempt mail.Time   // zero if unknown
}

// groupExpanded is the PendingDSN.Event for a group that was expanded into its members.
const groupExpanded mail.Notify = 0

// recipientsByIndex returns j's recipients keyed by Recipient.Index, which is
// how outcomes refer to them.
func (j *Job) recipientsByIndex() map[int]Recipient {
	byIndex := make(map[int]Recipient, len(j.Recipients))
	for _, r := range j.Recipients {
		byIndex[r.Index] = r
	}
	return byIndex
}

// OriginalIDAndTime returns the queue ID and time under which the message was
// originally accepted. Resubmissions, and messages that cover part of a large
// group, inherit both from the message they were created from. A DSN has its
// own.
func (j *Job) OriginalIDAndTime() (mail.ID, mail.Time) {
	if j.Origin.IsZero() {
		return j.ID, j.Accepted
	}
	return j.Origin, j.Origin.Time()
}

// AddedHeader returns the headers to prepend to the content on delivery:
// Received, the stamp and j.Header. The stamp is only added for mailbox
// databases, so that the message can be found in the mailbox later.
func (j *Job) AddedHeader() []byte {
	id, at := j.OriginalIDAndTime()
	fields := j.Trace.Received(id, at, j.EnvelopeRecipients)
	if j.Destination.Database != "" {
		// A stamp marked as repeated says that the mailbox may already have the
		// message. The mailbox server may then drop it, so don't mark it if
		// duplicates were requested.
		isRepeated := !j.AllowDuplicates && slices.ContainsFunc(j.Recipients, func(r Recipient) bool { return r.MayBeDuplicate })
		stamp := mail.Stamp{ID: id, Activation: j.Destination.Activation, Repeated: isRepeated}
		fields = append(fields, stamp.Field()...)
	}
	return append(fields, j.Header...)
}
