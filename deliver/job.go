package deliver

import (
	"slices"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Job is the unit of work that the queue gives to the Deliverer: one message for one
// destination, with the recipients that are due. It has everything but the content, so that a
// transport need not read the replicated state. If it has Notices, nothing is delivered: the
// sender is notified instead.
type Job struct {
	ID          mail.ID
	Content     mail.Content
	ReversePath string // empty means the null reverse-path
	EightBit    bool
	UTF8        bool
	EnvelopeID  string      // ENVID (RFC 3461 §4.4); may be empty
	Return      mail.Return // RET (RFC 3461 §4.3)
	Trace       mail.Trace
	Fields      mail.Fields
	Overlay     *mail.Overlay // corrections of the header; nil if there are none
	Accepted    mail.Time
	Expires     mail.Time
	Retry       []time.Duration // waits between attempts, see retryWait; nil: the default
	Destination Destination
	Recipients  []Recipient
	RowSize     int // the message has this many recipients, due or not; a report rewrites them all
	Notices     []PendingNotice
	Bounce      bool     // the message has the null reverse-path, as notices do, so no notice is sent about it
	ToNoticeHop bool     // it is a notice of ours, and its destination is the parameter notice-next-hop
	Quiet       bool     // the message is a resubmission (see Request), so no notice is sent about it
	Faults      int      // how many attempts in a row have crashed a member, or failed with an internal error
	Origin      mail.ID  // the received message that this one was made from, see Source; otherwise zero
	Header      []byte   // header fields to add above the content, as whole lines with CRLF
	All         []string // envelope recipients, for the "for" clause of Received

	// RecipientsMax is how many recipients the mailbox server takes in a transaction. Zero means that no limit is configured.
	RecipientsMax int

	// These are set for a resubmission, which sends a delivered message again because a
	// mailbox database may have lost it in a failover or a restore.
	Request   uint64    // number of its request
	Requested mail.Time // when the request was created
	Again     bool      // the operator wants the message stored even if the mailbox has it
}

// Destination is where a job is delivered, as resolved when the job fell due. It is another mail system, or the active
// copy of one of our databases.
type Destination struct {
	Key        mail.QueueKey // the queue in which the job waits
	Addr       string        // such as lmtp://host:port, mx:domain or maildir:/path; empty: nothing was resolved
	Database   string        // mailbox database; empty for other mail systems
	Copy       string        // the copy at Addr has this name
	Activation uint64        // changes each time a copy of the database is made the active one
	IMAP       string        // where that copy can be asked which messages it has; empty: nowhere
	Yields     bool          // the queue is one for resubmissions, so it gets fewer connections than new mail
	ReplacedAt mail.Time     // when Copy has replaced another one; zero for the first copy of a database
}

// IsDomain reports whether the servers of the destination are found by MX records, so that they belong to strangers.
func (to Destination) IsDomain() bool { return strings.HasPrefix(to.Addr, directory.MX+":") }

// Recipient is a recipient that is due.
type Recipient struct {
	Index    int            // it has this position among the recipients of the message
	Address  string         // where to deliver
	Original string         // the client has named this address in the envelope
	Detail   string         // "+detail" of user+detail@domain, if Address is the mailbox of user
	Attempts int            // it was tried this often before
	Doubt    mail.Doubt     // why the server's refusal in the last attempt was not believed; unrelated to InDoubt
	Asked    mail.DSNParams // notices that the sender requests (RFC 3461)
	After    []int          // indexes of the recipients that were redirected to this one; their deliveries end first
	Returned bool           // an operator has bounced the recipient, so the text of Refused is meant for the sender
	Refused  mail.Reply     // the recipient fails with this reply without an attempt; zero: it has a destination

	// The last three fields help to avoid duplicates. They say with growing certainty that the mailbox has
	// the message already. Job.Again is different: with it, the operator asks for a duplicate.

	// Repeated means that an earlier delivery cannot be ruled out: for example, this is a resubmission or a
	// retry, or the message was taken over from another member.
	Repeated bool
	// InDoubt means that an earlier attempt has sent the whole message, but got no clear reply, or went to a
	// copy of the database that is no longer active.
	InDoubt bool
	// DeliveredBefore means that some copy has accepted the message for this mailbox. So the user's rules,
	// such as a vacation reply, have run already.
	DeliveredBefore bool
}

// PendingNotice is an event about which the sender must be notified, other than a failure.
type PendingNotice struct {
	Recipient
	Event    mail.Notify // success, delay, or groupExpanded, for which Index is that in the envelope
	Relayed  bool        // success: another mail system has the message, and will not notify the sender
	Reply    mail.Reply  // last reply for the recipient; zero: none
	Remote   string      // this server has sent Reply
	LastTime mail.Time   // the last attempt was at this time; zero means unknown
}

// groupExpanded is the Event of the notice that a group was replaced by its members.
const groupExpanded mail.Notify = 0

// recipientsByIndex returns the recipients by Recipient.Index, which is how outcomes refer to them.
func (j *Job) recipientsByIndex() map[int]Recipient {
	byIndex := make(map[int]Recipient, len(j.Recipients))
	for _, r := range j.Recipients {
		byIndex[r.Index] = r
	}
	return byIndex
}

// Source returns the id under which the message was accepted, and when. Two kinds of messages are made from
// a received one, and use its id and time: a resubmission, and a message for some of the addresses in a large
// group. A notice is a message of its own.
func (j *Job) Source() (mail.ID, mail.Time) {
	if j.Origin.IsZero() {
		return j.ID, j.Accepted
	}
	return j.Origin, j.Origin.Time()
}

// AddedHeader returns the fields that are added above the content at each delivery: Received,
// and those in Header. For a mailbox database it adds the stamp, a field with the queue id by
// which the message can later be found in a mailbox.
func (j *Job) AddedHeader() []byte {
	id, at := j.Source()
	fields := j.Trace.Received(id, at, j.All)
	if j.Destination.Database != "" {
		// A stamp that is marked as repeated lets the mailbox server drop a duplicate, which Again must prevent.
		isRepeated := !j.Again && slices.ContainsFunc(j.Recipients, func(r Recipient) bool { return r.Repeated })
		stamp := mail.Stamp{ID: id, Activation: j.Destination.Activation, Repeated: isRepeated}
		fields = append(fields, stamp.Field()...)
	}
	return append(fields, j.Header...)
}
