package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// faultsMax is how many attempts in a row may end in a fault: they crash the member, or fail
// because of an internal error. Then the message is poison. It is not tried again until an
// operator resumes, bounces or deletes it.
const faultsMax = 2

// recordFault records whether an attempt ended in a fault. Any other result begins the count
// anew. The fault has the new count itself, so a repeated report changes nothing.
func recordFault(t *tables.Tx, m *tables.Message, f *mail.Fault, by mail.MemberID) {
	switch {
	case f == nil:
		m.Faults = 0
		return
	case !m.Active() && !m.NeedsNotice():
		return // finished by another report
	}
	m.Faults = f.Count
	if m.Faults < faultsMax || m.HeldBy(tables.HoldPoison) {
		return
	}
	m.Note(tables.Event{Kind: tables.EventPoison, At: t.Now(), Member: by, Text: f.Text})
	if m.Active() && m.Hold == nil {
		m.Hold = &tables.Hold{Cause: tables.HoldPoison, At: t.Now(), Text: tables.Short(f.Text)}
		return
	}
	// Nothing is delivered any more, or not now, so a notice to the sender has caused the faults. If an operator
	// or a filter holds the message, that reason stays.
	m.Faults = 0
	dropNotices(m)
}

// clearHold lets a message be tried again, whatever has held it back.
func clearHold(m *tables.Message) { m.Hold, m.Faults = nil, 0 }
