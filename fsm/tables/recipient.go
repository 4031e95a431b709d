package tables

import (
	"iter"
	"slices"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// Recipient is the destination and delivery state of one of a message's
// recipients. State is tracked per recipient so that a retry or takeover
// doesn't repeat successful deliveries.
//
// The destination is looked up in the directory when the message is accepted.
type Recipient struct {
	Address     string         `cbor:"1,keyasint"`
	Original    string         `cbor:"2,keyasint,omitempty"` // envelope recipient, if different from Address
	Database    string         `cbor:"3,keyasint,omitempty"` // mailbox database, for a local recipient
	NextHop     directory.Addr `cbor:"4,keyasint,omitempty"` // next hop, for an external recipient
	State       RecipientState `cbor:"5,keyasint,omitempty"`
	Attempts    int            `cbor:"6,keyasint,omitempty"`
	NextAttempt mail.Time      `cbor:"7,keyasint,omitempty"` // when the next attempt is due, if Pending
	// Done is when the outcome was recorded. Resubmit requests select
	// deliveries by this time.
	//
	// It's the timestamp of the log entry that reported the outcome, and so is
	// never before the actual delivery. If it were, the delivery could fall
	// before the interval that a failover resubmits.
	Done          mail.Time   `cbor:"8,keyasint,omitempty"`
	Reply         *mail.Reply `cbor:"9,keyasint,omitempty"`  // reply to the last attempt
	Remote        string      `cbor:"10,keyasint,omitempty"` // server that sent Reply
	Copy          string      `cbor:"11,keyasint,omitempty"` // database copy used for the last attempt
	Activation    uint64      `cbor:"12,keyasint,omitempty"` // Database.Activation at that attempt
	Via           []string    `cbor:"13,keyasint,omitempty"` // groups that expanded to this address
	LeftSafetyNet bool        `cbor:"14,keyasint,omitempty"` // was in the Safety Net, but no longer is

	// Resubmitted is set in a resubmission, which is queued separately and
	// yields to new mail.
	Resubmitted bool `cbor:"15,keyasint,omitempty"`
	// Duplicate is set in a resubmission if the message was already in the
	// mailbox. State is then Delivered.
	Duplicate bool `cbor:"16,keyasint,omitempty"`

	// DSNPosition is the 1-based index of the recipient's DSN parameters in
	// Envelope.DSNParams, or zero if it has none.
	DSNPosition   int         `cbor:"17,keyasint,omitempty"`
	PendingDSNs   mail.Notify `cbor:"18,keyasint,omitempty"` // success or delay DSNs still to be sent
	DelayNotified bool        `cbor:"19,keyasint,omitempty"` // delay warning sent, or in PendingDSNs

	// BouncedByOperator is set if an administrator bounced the recipient. It
	// stays Pending until the bounce, which contains Reply, is sent.
	BouncedByOperator bool `cbor:"20,keyasint,omitempty"`
	// RedirectedTo is the 1-based index of the recipient that replaces a
	// Redirected one. It's zero if the new address was already a recipient.
	RedirectedTo int `cbor:"21,keyasint,omitempty"`
	// KeepsDatabase is set if an administrator chose Database with a redirect,
	// which overrides the directory. Resubmissions inherit it.
	KeepsDatabase bool `cbor:"40,keyasint,omitempty"`
	// HasDomainRoute is set if NextHop is the domain's own route, in which case
	// rerouting must not fall back to the default route.
	HasDomainRoute bool `cbor:"22,keyasint,omitempty"`
	// Unrouted is set while the directory has no destination for a pending
	// recipient. Database or NextHop keeps the last known destination.
	Unrouted bool `cbor:"23,keyasint,omitempty"`

	// Missing is set when a resubmission is delivered, if a search just
	// beforehand confirmed that the mailbox didn't have the message. It's only
	// used for the request's counts. If neither Missing nor Duplicate is set,
	// we don't know whether the mailbox had it.
	Missing bool `cbor:"24,keyasint,omitempty"`

	// InDoubt is set if the recipient may already have the message, so a retry
	// searches the mailbox first if it can. Either an attempt sent the whole
	// message and its result is unknown, or the message went to a database copy
	// that's no longer active.
	InDoubt bool `cbor:"25,keyasint,omitempty"`
	// DeliveredBefore is set if some copy of the database is known to have
	// accepted the message for this mailbox. Delivery then adds header fields
	// that suppress a second vacation reply or redirect.
	DeliveredBefore bool `cbor:"26,keyasint,omitempty"`

	// RejectionDoubt explains why the rejection in Reply isn't considered final
	// yet, which keeps the recipient Pending. For example, a server whose user
	// database is down may reject valid users.
	RejectionDoubt mail.Doubt `cbor:"27,keyasint,omitempty"`
	// Held is set while a recipient that NextHop has rejected stays queued there,
	// even if later attempts fail in other ways. See mail.Outcome.Held.
	Held bool `cbor:"45,keyasint,omitempty"`

	// SameAsPrevious is only set in stored rows. It marks a recipient whose
	// Via, Original, Remote and Copy were omitted to save space because they
	// match the previous recipient's. See Message.Compact.
	SameAsPrevious bool `cbor:"28,keyasint,omitempty"`

	// Detail is a subaddress suffix, such as "+shop". If the directory lists
	// the mailbox ann@ in a database, mail for ann+shop@ is queued for ann@.
	// Delivery only adds Detail back if the server's directory.NextHop has
	// KeepDetail set. For unlisted or relayed recipients, the suffix stays in
	// Address instead.
	Detail string `cbor:"29,keyasint,omitempty"`
	// IsSubaddress is set if the suffix is in Address. See directory.ForResolved.
	IsSubaddress bool `cbor:"34,keyasint,omitempty"`

	// IsReplicated is set in a resubmission after an activation if the newly
	// active copy is known to have the message already, so that a failure needs
	// no warning. It's also set to avoid a second warning, when retrying a
	// failed resubmission that an earlier request has reported.
	IsReplicated bool `cbor:"30,keyasint,omitempty"`
	// IsNeeded is set in a resubmission if an automatic request relies on it
	// instead of sending the message again.
	IsNeeded bool `cbor:"41,keyasint,omitempty"`
	// Unrestored is set in a resubmission if it failed and the user may be
	// missing the message. It's cleared when a later resubmission succeeds.
	Unrestored bool `cbor:"31,keyasint,omitempty"`

	// Retained is set while the delivery is kept in the Safety Net past its
	// hold time. RetainedFor is the resubmit request that failed to redeliver
	// it, or zero if it's being kept because of a database outage.
	Retained    bool   `cbor:"32,keyasint,omitempty"`
	RetainedFor uint64 `cbor:"33,keyasint,omitempty"`

	// MayResend is set if the recipient was relayed or has failed at its next hop,
	// and a request for relayed mail can select it. It's never set in format 1, in
	// a DSN, or after an administrator's bounce.
	MayResend bool `cbor:"46,keyasint,omitempty" format:"2"`
	// IsUnknown is set along with MayResend if the next hop said that the mailbox
	// doesn't exist.
	IsUnknown bool `cbor:"47,keyasint,omitempty" format:"2"`
}

// sharesRoute reports whether r and other were resolved the same way and last
// tried at the same server, so that Message.Compact can store those fields
// once. It returns false if they have neither groups nor a server, since that
// would save no space.
func (r *Recipient) sharesRoute(other *Recipient) bool {
	sameResolution := slices.Equal(r.Via, other.Via) && r.Original == other.Original
	sameServer := r.Remote == other.Remote && r.Copy == other.Copy
	return sameResolution && sameServer && (len(r.Via) > 0 || r.Remote != "")
}

// copyRoute copies the fields that sharesRoute compares from other to r.
func (r *Recipient) copyRoute(other *Recipient) {
	r.Via, r.Original, r.Remote, r.Copy = other.Via, other.Original, other.Remote, other.Copy
}

// RecipientState is a recipient's delivery outcome. The values are stored, so
// they must never change.
type RecipientState uint8

const (
	Pending   RecipientState = 0
	Delivered RecipientState = 1
	Relayed   RecipientState = 2 // accepted by a next hop
	Failed    RecipientState = 3
	Expired   RecipientState = 4 // reached message-expiration-timeout
	Deleted   RecipientState = 5 // deleted by an administrator

	// ResubmitFailed means that a resubmission to the recipient failed. No DSN is
	// sent, and the recipient stays in the Safety Net so that later requests
	// can find it.
	ResubmitFailed RecipientState = 6

	// Redirected means that an administrator replaced the recipient with
	// another. See Recipient.RedirectedTo.
	Redirected RecipientState = 7

	// Rejected only appears in tracking records, for a message that was never
	// accepted. Attempts is then the number of rejections.
	Rejected RecipientState = 8
)

var recipientStates = []string{
	"pending", "delivered", "relayed", "failed", "expired", "deleted", "resubmit-failed", "redirected", "rejected",
}

// String returns the state's lowercase name.
func (s RecipientState) String() string { return recipientStates[s] }

// MarshalText implements encoding.TextMarshaler.
func (s RecipientState) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// InSafetyNet reports whether the delivery is in the Safety Net, and so can be
// resubmitted.
func (r *Recipient) InSafetyNet() bool {
	return (r.State == Delivered || r.State == ResubmitFailed) && !r.LeftSafetyNet
}

// IsBounced reports whether the mail was returned to its sender because
// delivery to a mailbox failed or expired. A resubmit request can select such
// mail. It excludes mail bounced by an administrator, because a request must
// not undo that decision.
func (r *Recipient) IsBounced() bool {
	hasFailed := r.State == Failed || r.State == Expired
	return hasFailed && r.Database != "" && !r.BouncedByOperator
}

// BaseAddresses returns r.Address and r.Original without their subaddress
// suffix, such as ann@example.org for ann+shop@example.org. Each result is ""
// if the address isn't a subaddress, or may belong to someone other than the
// user at the base address. Searches and resubmit requests both use it, so they
// agree on which mail belongs to a user.
func (t Tables) BaseAddresses(r *Recipient) (address, original string) {
	address = directory.BaseAddress(t, r.Address, r.Address /* deliveredTo */)
	if address != "" {
		// With direct Maildir delivery, there's no mailbox server to strip the
		// suffix, so each address is a separate mailbox. An unknown database is
		// the zero value, which has no active copy.
		d, _ := t.SharedDatabase(r.Database)
		if c := d.ActiveCopy(); c != nil && c.Addr.IsMaildir() {
			return "", ""
		}
	}
	if r.Original != "" {
		original = directory.BaseAddress(t, r.Original, r.Address)
	}
	return address, original
}

// Destination returns the queue that the recipient belongs in.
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
		return r.NextHop.Queue()
	default: // no destination, so the attempt will just report a failure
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

// Unrouted reports whether any recipient is in mail.UnroutedQueue.
func (m *Message) Unrouted() bool {
	return slices.ContainsFunc(m.Recipients, func(r Recipient) bool { return r.Destination() == mail.UnroutedQueue })
}

// SetDestination sets r.Database and r.NextHop from queue. It does nothing for
// a special queue such as mail.FailQueue, which has neither.
func (r *Recipient) SetDestination(queue mail.QueueKey) {
	if queue.Kind() != "" {
		r.Database, r.NextHop = queue.Database(), directory.HopOf(queue)
	}
}

// RequestedDSN returns the DSN parameters (RFC 3461) that apply to r. Success
// notifications are turned off for group members, because the sender gets a
// single one for the whole group.
func (m *Message) RequestedDSN(r *Recipient) mail.DSNParams {
	// If r has no DSN parameters, the index is -1 and we get the zero value.
	a := m.Envelope.DSNParamsOf(r.DSNPosition - 1)
	if len(r.Via) > 0 {
		a.Notify = a.Notify.WithoutSuccess()
	}
	return a
}
