package tables

import (
	"iter"
	"slices"
	"strings"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Recipient is one delivery of a message: where it goes, and what has become of it. Each recipient has its
// own state, so that a retry or a takeover does not repeat the successful deliveries. The destination
// comes from the directory when the message is accepted. A delivery to a mailbox then stays in the Safety
// Net for a while, from where it can be sent again in a resubmission.
//
// Each activation of a copy gets the next activation number of its database. A DSN is a notification to the sender.
type Recipient struct {
	Address  string         `cbor:"1,keyasint"`
	Original string         `cbor:"2,keyasint,omitempty"` // envelope recipient, if it differs from Address
	Database string         `cbor:"3,keyasint,omitempty"` // database of a mailbox
	NextHop  string         `cbor:"4,keyasint,omitempty"` // where mail to an outside recipient goes
	State    RecipientState `cbor:"5,keyasint,omitempty"`
	Attempts int            `cbor:"6,keyasint,omitempty"`
	Next     mail.Time      `cbor:"7,keyasint,omitempty"` // the next attempt of a Pending recipient is due at this time
	// Done is when the outcome was applied. For a delivery, resubmit requests select by this time.
	//
	// Invariant: it is the time of the log entry with the report, so it is not before the delivery. An earlier time could
	// put the delivery before the interval of a failover.
	Done          mail.Time   `cbor:"8,keyasint,omitempty"`
	Reply         *mail.Reply `cbor:"9,keyasint,omitempty"`  // reply to the last attempt
	Remote        string      `cbor:"10,keyasint,omitempty"` // server that sent Reply
	Copy          string      `cbor:"11,keyasint,omitempty"` // the last attempt went to this database copy
	Activation    uint64      `cbor:"12,keyasint,omitempty"` // the database had this activation number at that attempt
	Via           []string    `cbor:"13,keyasint,omitempty"` // groups through which the address was found
	LeftSafetyNet bool        `cbor:"14,keyasint,omitempty"` // its hold time is over, so it is not in the Safety Net any more

	Resubmitted bool `cbor:"15,keyasint,omitempty"` // part of a resubmission: waits behind new mail
	Duplicate   bool `cbor:"16,keyasint,omitempty"` // part of a resubmission: the mailbox had the message already

	// DSNPosition is the position in Envelope.DSNParams of the notifications that the sender has requested,
	// counted from 1. Zero means none.
	DSNPosition    int         `cbor:"17,keyasint,omitempty"`
	PendingNotices mail.Notify `cbor:"18,keyasint,omitempty"` // DSNs that the sender must still be sent: success, delay
	DelayNotified  bool        `cbor:"19,keyasint,omitempty"` // a DSN about the delay was sent, or is in PendingNotices

	BouncedByOperator bool `cbor:"20,keyasint,omitempty"` // Pending: bounced by an operator; Reply is for the DSN
	// RedirectedTo is the position of the recipient that replaces a Redirected one, counted from 1. It is zero
	// if the new address was a recipient already.
	RedirectedTo   int  `cbor:"21,keyasint,omitempty"`
	HasDomainRoute bool `cbor:"22,keyasint,omitempty"` // NextHop is that of its domain, and not of the default route
	// Unrouted is set while the directory has no destination for a pending recipient. Database or NextHop is
	// the last destination.
	Unrouted bool `cbor:"23,keyasint,omitempty"`

	// Missing is set in a resubmission if the mailbox was searched, and lacked the message.
	Missing bool `cbor:"24,keyasint,omitempty"`

	// InDoubt means that the recipient may have the message already. An attempt has sent all of it, but the result
	// is unknown, or it went to a database copy that is no longer active.
	InDoubt bool `cbor:"25,keyasint,omitempty"`
	// DeliveredBefore means that some copy of the database is known to have accepted the message for this mailbox.
	DeliveredBefore bool `cbor:"26,keyasint,omitempty"`

	// Doubt has nothing to do with InDoubt. It says why a server's refusal of the recipient, in Reply, is not
	// believed yet, so that the recipient is still Pending.
	Doubt mail.Doubt `cbor:"27,keyasint,omitempty"`

	// LikePrevious is only set in a stored row. It says that the groups and the server are those of the
	// recipient before this one; see Message.Reduce.
	LikePrevious bool `cbor:"28,keyasint,omitempty"`

	Detail string `cbor:"29,keyasint,omitempty"` // "+detail" that the mailbox server may get with Address

	// IsCopied is set in the resubmission of an activation if the replication is known to have copied the message.
	IsCopied bool `cbor:"30,keyasint,omitempty"`
	// Unrestored is set if such a resubmission is Undelivered and not IsCopied, until a later one succeeds.
	Unrestored bool `cbor:"31,keyasint,omitempty"`

	// Retained is set while the delivery is kept past its hold time. RetainedFor is
	// the request that failed to restore it, or zero for an outage of its database.
	Retained    bool   `cbor:"32,keyasint,omitempty"`
	RetainedFor uint64 `cbor:"33,keyasint,omitempty"`
}

// isLike reports whether both recipients were found in the same way, and were last tried at the same server. It returns
// false if they have neither a group nor a server, because nothing would be saved.
func (r *Recipient) isLike(other *Recipient) bool {
	isFoundAlike := slices.Equal(r.Via, other.Via) && r.Original == other.Original
	isTriedAlike := r.Remote == other.Remote && r.Copy == other.Copy
	return isFoundAlike && isTriedAlike && (len(r.Via) > 0 || r.Remote != "")
}

// makeLike copies the fields that isLike compares.
func (r *Recipient) makeLike(other *Recipient) {
	r.Via, r.Original, r.Remote, r.Copy = other.Via, other.Original, other.Remote, other.Copy
}

// RecipientState is the outcome for a recipient. The numbers are stored: never
// change them.
type RecipientState uint8

// The states.
const (
	Pending   RecipientState = 0
	Delivered RecipientState = 1
	Relayed   RecipientState = 2 // accepted by a next hop
	Failed    RecipientState = 3
	Expired   RecipientState = 4 // given up after message-expiration-timeout
	Deleted   RecipientState = 5 // by an operator

	// Undelivered is a failed recipient of a resubmission. No DSN is sent. It stays in
	// the Safety Net like a delivery, so that later requests find it.
	Undelivered RecipientState = 6

	// Redirected by an operator to another recipient; see Recipient.RedirectedTo.
	Redirected RecipientState = 7

	// Rejected is only in tracking records: the message was never accepted. Attempts is the
	// number of rejections.
	Rejected RecipientState = 8
)

var recipientStates = []string{
	"pending", "delivered", "relayed", "failed", "expired", "deleted", "undelivered", "redirected", "rejected",
}

// String returns the state in lower case.
func (s RecipientState) String() string { return recipientStates[s] }

// MarshalText implements encoding.TextMarshaler.
func (s RecipientState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Held reports whether the delivery is in the Safety Net.
func (r *Recipient) Held() bool {
	return (r.State == Delivered || r.State == Undelivered) && !r.LeftSafetyNet
}

// IsReturned reports whether the delivery to a mailbox was refused or has expired. Mail that an operator has bounced
// does not count, because no request may undo that decision.
func (r *Recipient) IsReturned() bool {
	hasFailed := r.State == Failed || r.State == Expired
	return hasFailed && r.Database != "" && !r.BouncedByOperator
}

// BaseAddresses returns a recipient's Address and Original without their detail,
// such as "+shop". Each result is "" unless the address is a subaddress. Searches
// and resubmit requests share this rule, so they agree on what a user's mail is.
func (t Tables) BaseAddresses(r *Recipient) (address, original string) {
	address = directory.BaseAddress(t, r.Address, r.Address)
	if address != "" {
		// Without a mailbox server to strip the detail, each address has its own Maildir.
		d, _ := t.SharedDatabase(r.Database)
		if c := d.ActiveCopy(); c != nil && strings.HasPrefix(c.Addr, "maildir:") {
			return "", ""
		}
	}
	if r.Original != "" {
		original = directory.BaseAddress(t, r.Original, r.Address)
	}
	return address, original
}

// Destination returns the queue in which the recipient waits.
func (r *Recipient) Destination() mail.QueueKey {
	switch {
	case r.BouncedByOperator && r.State == Pending:
		return mail.FailQueue
	case r.Unrouted && r.State == Pending:
		return mail.UnroutedQueue
	case r.Database != "" && r.Resubmitted:
		return mail.QueueResubmit.Key(r.Database)
	case r.Database != "":
		return mail.QueueDatabase.Key(r.Database)
	case r.NextHop != "":
		return mail.QueueRelay.Key(r.NextHop)
	default: // the address has no destination, so the attempt only reports the failure
		return mail.FailQueue
	}
}

// PendingRecipients iterates over the recipients that have no outcome yet.
func (m *Message) PendingRecipients() iter.Seq[*Recipient] {
	return func(yield func(*Recipient) bool) {
		for i := range m.Recipients {
			if r := &m.Recipients[i]; r.State == Pending && !yield(r) {
				return
			}
		}
	}
}

// Unrouted reports whether a recipient waits in mail.UnroutedQueue.
func (m *Message) Unrouted() bool {
	return slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.Destination() == mail.UnroutedQueue })
}

// SetDestination sets the database or next hop to that of a queue, as Destination names
// it. It ignores queues without a database or next hop.
func (r *Recipient) SetDestination(queue mail.QueueKey) {
	if queue.Kind() != "" {
		r.Database, r.NextHop = queue.Database(), queue.NextHop()
	}
}

// Asked returns what the sender requested for a recipient (RFC 3461). A member of a
// group causes no report about its success, because the sender gets one report for
// the whole group.
func (m *Message) Asked(r *Recipient) mail.DSNParams {
	a := m.Envelope.DSNParamsOf(r.DSNPosition - 1)
	if len(r.Via) > 0 {
		a.Notify = a.Notify.WithoutSuccess()
	}
	return a
}
