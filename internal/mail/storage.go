package mail

// StorageSign records whether a recent delivery to a mailbox server succeeded,
// as evidence of whether the server can store mail. A server may accept
// connections yet be unable to store anything, for example because its disk is
// full. The health check uses this evidence to decide whether to fail over to
// another mailbox server.
//
// Replies that are specific to one mailbox or message, such as "mailbox full",
// don't count as evidence.
type StorageSign struct {
	At        Time   `json:"at"`
	Stored    bool   `json:"stored,omitempty"`    // false if the delivery failed
	Mailbox   string `json:"mailbox,omitempty"`   // the recipient; only set on failure
	Permanent bool   `json:"permanent,omitempty"` // a 5xx rejection, which may just be due to a user's filter rule
	// Text describes the failure, if there was one.
	Text string `json:"text,omitempty"`
}
