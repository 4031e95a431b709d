package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A message that crashes the member which delivers it would crash the next member, too, and so stop the
// whole cluster. So the state counts faults: attempts that crash the member, or fail because of an
// internal error. After faultsMax faults in a row, the message is poison. It is not tried again until an
// operator resumes, bounces or deletes it.
const faultsMax = 2

// recordFault records the result of an attempt by a member. f is nil if the attempt ended without a fault, which
// begins the count anew. f.Count is the new total, not an increment, so a repeated report changes nothing.
//
// An attempt either delivers the message, or writes a notice about it to the sender. Only an active message, which
// has pending recipients, becomes poison. That suspends the message, as an operator or a quarantine does.
func recordFault(t *tables.Tx, m *tables.Message, f *mail.Fault, by mail.MemberID) {
	switch {
	case f == nil:
		m.Faults = 0
		return
	case !m.Active() && !m.NeedsNotice():
		return // finished by another report
	}

	m.Faults = f.Count
	if m.Faults < faultsMax || m.IsSuspended(tables.AsPoison) {
		return
	}
	m.NoteBy(by, t.Now(), tables.EventPoison, f.Text)
	if m.Active() && m.Suspension == nil {
		m.Suspension = &tables.MessageSuspension{Cause: tables.AsPoison, At: t.Now(), Text: tables.Short(f.Text)}
		return
	}

	// The message is finished or suspended, so no delivery has caused the faults, but a notice to the sender.
	// Only the notices are given up. If an operator or a filter has suspended the message, that reason stays.
	m.Faults = 0
	dropNotices(m)
}

// endSuspension lets a message be tried again, whatever has suspended it.
func endSuspension(m *tables.Message) { m.Suspension, m.Faults = nil, 0 }
