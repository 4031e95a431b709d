package mail

// All SMTP clients share the disks of the members, and the connections to mailbox servers. So that no client can
// use them up, each message and each question is charged to a Client. One rule divides whatever is short: a client
// gets more only while it uses less than the free remainder. So the largest clients wait first, and always leave room.

// Client is the party that is charged for what an SMTP session uses. It is never a sender address, because anybody
// can forge those. The zero Client stands for the members themselves.
type Client struct {
	Kind ClientKind `cbor:"1,keyasint"`
	Name string     `cbor:"2,keyasint"`
}

// ClientKind says how far a client is trusted. The numbers are stored: never change them.
type ClientKind uint8

// The kinds of clients.
const (
	// ListedClient may relay without a password, or is exempt from limits. Its name is its address. It may be a gateway
	// with the mail of many senders, so it is never deferred before other clients.
	ListedClient ClientKind = 1
	// UserClient has authenticated, and is not exempt. Its name is that of the user.
	UserClient ClientKind = 2
	// StrangerClient is any other client. Its name is its IPv4 /24 or IPv6 /48, because one customer of a provider may
	// have all these addresses.
	StrangerClient ClientKind = 3
)

// Space is the free disk space of a member and its two limits, disk.space-min and disk.space-medium, in bytes.
type Space struct {
	Free        int64 // negative if it is unknown
	Min, Medium int64
}

// ShortBelow returns the free space below which the largest clients are deferred. It is well above Medium, so that a
// flood of mail does not pause resubmission.
func (s Space) ShortBelow() int64 { return 2 * s.Medium }

// IsShort reports whether the largest clients are deferred.
func (s Space) IsShort() bool { return s.Free >= 0 && s.Free < s.ShortBelow() }

// Defers reports whether a client must wait, given the bytes that its mail occupies. The lower half of the space between
// Min and Medium is a reserve that strangers cannot use.
func (s Space) Defers(c Client, stored int64) bool {
	switch c.Kind {
	case UserClient:
		return s.IsShort() && stored > s.Free-s.Min
	case StrangerClient:
		return s.IsShort() && stored > s.Free-(s.Min+s.Medium)/2
	}
	return false
}
