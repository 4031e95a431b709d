package queue

import (
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// maxFaults is the number of consecutive faults that makes a message a poison
// message. A fault is an attempt that crashes the member or fails with an
// internal error.
//
// A message that crashes one member would also crash the member that takes
// over, and eventually bring down the cluster. Poison messages are therefore
// suspended until an administrator resumes, bounces or deletes them.
const maxFaults = 2

// recordFault updates m's fault count after an attempt to deliver it or to
// generate one of its DSNs. by is the member that reported the attempt. A nil f
// means there was no fault, and resets the count. f.Count is the new total, as
// counted by that member, rather than an increment, so a duplicate report is
// harmless.
//
// When the count reaches maxFaults, an active message is suspended as poison. A
// message that's finished, or was suspended for another reason, loses its
// pending DSNs instead.
func recordFault(t *tables.Tx, m *tables.Message, f *mail.Fault, by mail.MemberID) {
	switch {
	case f == nil:
		m.Faults = 0
		return
	case !m.Active() && !m.NeedsDSN():
		return // another report already finished it
	}

	m.Faults = f.Count
	if m.Faults < maxFaults || m.IsSuspended(tables.AsPoison) {
		return
	}
	m.RecordEventBy(by, t.Now(), tables.EventPoison, f.Text)
	if m.Active() && m.Suspension == nil {
		m.Suspension = &tables.MessageSuspension{Cause: tables.AsPoison, At: t.Now(), Text: tables.Sanitize(f.Text)}
		return
	}

	// A finished or suspended message gets no new delivery attempts, so we
	// blame the faults on generating a DSN. Drop the DSNs, but leave any
	// suspension by an administrator or filter in place.
	m.Faults = 0
	dropPendingDSNs(m)
}

// clearSuspension lifts m's suspension, whatever its cause, and resets the fault count.
func clearSuspension(m *tables.Message) { m.Suspension, m.Faults = nil, 0 }
