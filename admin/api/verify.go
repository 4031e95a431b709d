package api

import "mailraft/internal/mail"

// MailboxCheck shows whether the mail delivered to a mailbox is really there,
// for example after a failover. It compares the Safety Net's deliveries to the
// mailbox with the messages in one database copy. A list of checks ends early
// if ten consecutive mailboxes can't be read.
type MailboxCheck struct {
	Mailbox   string `json:"mailbox"`
	Delivered int    `json:"delivered"` // messages in the Safety Net
	Present   int    `json:"present"`   // messages found in one of the user's personal folders
	Deleted   int    `json:"deleted"`   // messages found only in the trash folder
	// messages that were lost, permanently deleted, or discarded or forwarded
	// without a copy by one of the user's rules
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
