package mail

// StorageSign is a recent delivery that shows whether a mailbox server stores mail. A server can accept
// connections and still store nothing, for example because its disk is full. The health check uses these
// signs to decide whether a mailbox database must fail over to its copy on another server.
//
// Replies that concern only one mailbox or one message, such as "mailbox full", are no sign.
type StorageSign struct {
	At        Time   `json:"at"`
	Stored    bool   `json:"stored,omitempty"`    // otherwise the copy has refused the message
	Mailbox   string `json:"mailbox,omitempty"`   // Mailbox and Text are set for a refusal
	Permanent bool   `json:"permanent,omitempty"` // the refusal was permanent, so a user's rule may be the cause
	Text      string `json:"text,omitempty"`
}
