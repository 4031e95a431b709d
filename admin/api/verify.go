package api

import "mailraft/internal/mail"

// MailboxCheck shows whether the mail delivered to a mailbox is really there,
// for example after a failover. It compares the Safety Net's deliveries to the
// mailbox with the messages in one database copy. GET
// /v1/databases/{name}/verify returns one check per mailbox, but stops early if
// ten consecutive mailboxes can't be read.
type MailboxCheck struct {
	Mailbox   string `json:"mailbox"`
	Delivered int    `json:"delivered"` // messages in the Safety Net
	Present   int    `json:"present"`   // messages found in one of the user's personal folders
	Deleted   int    `json:"deleted"`   // messages found only in the Expunged folder
	// Messages that aren't in any of the user's folders. They may have been
	// lost, but the user may also have deleted them permanently, or have a rule
	// that discards them or forwards them without keeping a copy.
	NotFound []AbsentMessage `json:"not_found,omitempty"`
	// Why the mailbox couldn't be read. If this is set, nothing is known about
	// its messages.
	Error     string `json:"error,omitempty"`
	Remaining int    `json:"remaining"` // number of mailboxes left to check
}

// AbsentMessage is a delivered message that wasn't found in its mailbox.
type AbsentMessage struct {
	ID        mail.ID   `json:"id"`        // original queue ID
	Delivered mail.Time `json:"delivered"` // time of the most recent delivery
}
