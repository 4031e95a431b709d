package api

import "mailraft/internal/mail"

// MailboxCheck tells whether delivered mail has really arrived, for example after a failover. It compares the
// deliveries to one mailbox that the Safety Net remembers with the messages in a copy of its database. A list
// of these checks ends early if ten mailboxes in a row cannot be read.
type MailboxCheck struct {
	Mailbox   string `json:"mailbox"`
	Delivered int    `json:"delivered"` // messages in the Safety Net
	Present   int    `json:"present"`   // messages in a personal folder of the user
	Deleted   int    `json:"deleted"`   // messages that are only in the folder for deleted mail
	// messages that are lost, were deleted for good, or that a rule of the user has discarded or only forwarded
	NotFound  []AbsentMessage `json:"not_found,omitempty"`
	Error     string          `json:"error,omitempty"` // why the mailbox could not be read; then nothing is known about its messages
	Remaining int             `json:"remaining"`       // mailboxes that are still to be checked
}

// AbsentMessage is a message that was not found in a mailbox.
type AbsentMessage struct {
	ID        mail.ID   `json:"id"`        // queue id with which it was accepted
	Delivered mail.Time `json:"delivered"` // time of its last delivery
}
