package mail

// StorageSign is evidence from a recent delivery of whether a mailbox server
// can store mail. A server may accept connections yet be unable to store
// anything, for example because its disk is full. The health check uses this
// evidence to decide whether a mailbox database should fail over to another
// copy.
//
// Replies that are specific to one mailbox or message, such as "mailbox full",
// don't count as evidence.
type StorageSign struct {
	At        Time   `json:"at"`
	Stored    bool   `json:"stored,omitempty"`    // false if the delivery failed
	Mailbox   string `json:"mailbox,omitempty"`   // Mailbox and Text are only set on failure
	Permanent bool   `json:"permanent,omitempty"` // permanent rejection, which may be due to a user's filter rule
	Text      string `json:"text,omitempty"`
}
