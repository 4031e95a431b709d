package mail

// SMTP clients share the disk space of the cluster's members, as well as the
// connections used to verify recipients with mailbox servers. To stop any one
// client from exhausting either, every message and recipient lookup is charged
// to a Client.
//
// When a resource runs low, a client only gets more of it while it's using less
// than what is still free. For example, with 1 GB to spare, a client whose
// messages occupy 2 GB is deferred (gets a 4xx reply), but one with 10 MB
// isn't. This throttles the heaviest users first and always leaves some
// capacity for everyone else.

// Client is the identity that an SMTP session's resource usage is charged to.
// It's never based on the sender address, which anyone can forge. The zero
// value represents the cluster itself.
type Client struct {
	Kind ClientKind `cbor:"1,keyasint"`
	Name string     `cbor:"2,keyasint"`
}

// ClientKind is a client's level of trust. The values are persisted and must
// not change.
type ClientKind uint8

// Client kinds.
const (
	// TrustedClient is a client that may relay without authenticating, or is
	// exempt from limits. Its Name is its IP address. It may be a gateway
	// carrying mail for many senders, so it's never deferred ahead of other
	// clients.
	TrustedClient ClientKind = 1
	// UserClient is an authenticated client that isn't exempt from limits. Its
	// Name is the username.
	UserClient ClientKind = 2
	// UntrustedClient is any other client. Its Name is its IPv4 /24 or IPv6 /48
	// network, since a single ISP customer may control that whole range.
	UntrustedClient ClientKind = 3
)

// Space holds a member's free disk space and its configured thresholds, in bytes.
type Space struct {
	Free int64 // negative if unknown
	// Min is the disk.space-min setting, below which all new mail is deferred.
	// Medium is the higher disk.space-medium setting, below which the member
	// pauses resubmission.
	Min, Medium int64
}

// LowThreshold returns the amount of free space below which we start deferring
// the heaviest clients. It's well above Medium so that a flood of incoming mail
// is throttled before it can pause resubmission.
func (s Space) LowThreshold() int64 { return 2 * s.Medium }

// IsLow reports whether free space is known to be below LowThreshold.
func (s Space) IsLow() bool { return s.Free >= 0 && s.Free < s.LowThreshold() }

// ShouldDefer reports whether to defer new mail from c, whose messages
// currently occupy storedBytes. That happens when space is low and c is using
// more than remains available to it.
//
// For an authenticated user, the available space is everything above Min. For
// an untrusted client, it's only the space above the midpoint of Min and
// Medium, which leaves a reserve for users. Other clients are never deferred by
// this check.
func (s Space) ShouldDefer(c Client, storedBytes int64) bool {
	switch c.Kind {
	case UserClient:
		return s.IsLow() && storedBytes > s.Free-s.Min
	case UntrustedClient:
		return s.IsLow() && storedBytes > s.Free-(s.Min+s.Medium)/2
	}
	return false
}
