package mail

// StorageSign is a recent delivery that tells whether a copy of a mailbox database stores mail.
// Replies that concern only one mailbox or one message, such as "mailbox full", are no sign.
type StorageSign struct {
	At        Time   `json:"at"`
	Stored    bool   `json:"stored,omitempty"`    // otherwise the copy has refused the message
	Mailbox   string `json:"mailbox,omitempty"`   // of a refusal
	Permanent bool   `json:"permanent,omitempty"` // the refusal was permanent, so a user's rule may be the cause
	Text      string `json:"text,omitempty"`      // of a refusal
}
