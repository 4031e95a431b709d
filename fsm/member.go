package fsm

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
)

// This file changes and removes existing members; join.go adds them. A removal must lose neither mail nor
// the quorum. So a running member is drained first, which moves its mail to other members. Then it is
// retired: it is shut out, but its row stays until no message refers to it.

// updateMember applies MemberSet. It accepts the address of another member, because two members that swap
// their addresses record them one after the other.
func updateMember(t *tables.Tx, c command.MemberSet) command.Answer {
	m, ok := t.Member(c.Member)
	switch {
	case !ok || m.Retired != 0:
		return command.NoMember(c.Member)
	case c.Addr == "" && c.Settings == nil:
		return command.Refuse(501, "5.5.4", "member address is required")
	}
	was := m
	m.Addr = cmp.Or(c.Addr, m.Addr)
	if s := c.Settings; s != nil {
		m.SMTP, m.Host, m.Site = s.SMTP, s.Host, s.Site
	}
	if m.Addr == was.Addr && m.Settings() == was.Settings() {
		return command.Answer{}
	}
	if a := checkTexts(m); a.Refused != nil {
		return a
	}
	t.PutMember(m)
	return command.Changed
}

// recordCertificate applies MemberCert. An exchange of the CA waits for these reports; see changeCA.
func recordCertificate(t *tables.Tx, c command.MemberCert) command.Answer {
	m, ok := t.Member(c.Member)
	if !ok || m.Retired != 0 {
		return command.NoMember(c.Member)
	}
	signing, trusted := cmp.Or(c.SigningCA, m.SigningCA), cmp.Or(c.TrustedCA, m.TrustedCA)
	if m.Serial == c.Serial && m.SigningCA == signing && m.TrustedCA == trusted {
		return command.Answer{}
	}
	m.Serial, m.SigningCA, m.TrustedCA = c.Serial, signing, trusted
	t.PutMember(m)
	return command.Changed
}

// removeMember applies MemberRemove. Without c.Now, the member is only marked as Leaving and drained, and the leader retires
// it when the others have its mail. That also holds if it is down, because it may have failed after the operator's checks.
// Removing a removed member is no error. If a recovery has shut the member out, c.Now gives up the mail that only its disk has.
func removeMember(t *tables.Tx, c command.MemberRemove) command.Answer {
	m, ok := t.Member(c.Member)
	former, isFormer := t.Former(c.Member)
	switch {
	case isFormer && c.Stolen: // the theft was noticed after the removal, or the thief has removed the member
		recordTheft(t, former.Name)
		return command.Changed
	case isFormer && former.IsAwaited() && c.Now:
		former.GivenUp = true
		t.PutFormer(former)
		return command.Changed
	case isFormer:
		return command.Answer{}
	case !ok:
		return command.NoMember(c.Member)
	}

	if a := checkRemaining(t, m, c.Now); a.Refused != nil {
		return a
	}

	if !c.Now {
		m.Leaving = true
		m.By, m.Reason = c.By, c.Reason
		queue.BeginDrain(t, &m)
		t.PutMember(m)
		return command.Changed
	}

	retireMember(t, m, tables.FormerMember{
		Cause:  tables.CauseRemoved,
		By:     cmp.Or(c.By, m.By),
		Reason: cmp.Or(c.Reason, m.Reason),
	})
	if c.Stolen {
		recordTheft(t, m.Name)
	}
	return command.Changed
}

// recordTheft notes that a thief has the disk of a member, and keeps the thief from inviting further hosts.
func recordTheft(t *tables.Tx, name string) {
	b, _ := t.Boundary()
	b.Theft = &tables.Theft{Member: name}
	if b.Rotation != nil {
		b.Theft.KnownPin = b.Rotation.Pin
	}
	t.PutBoundary(b)
	stopInvitations(t)
}

// checkRemaining refuses to remove a voter if the running voters would not be a
// majority, either until it is removed or afterwards. Nothing could be committed
// then.
func checkRemaining(t *tables.Tx, m tables.Member, now bool) command.Answer {
	b, _ := t.Boundary()
	if !slices.Contains(b.Voters, m.ID) {
		return command.Answer{}
	}
	up, rest := 0, len(b.Voters)-1
	for _, id := range b.Voters {
		if v, _ := t.Member(id); id != m.ID && v.Up && v.Retired == 0 && !v.Leaving {
			up++
		}
	}
	upBefore := up // running voters until the member is removed
	if m.Up && !now {
		upBefore++ // the member votes until it is drained
	}
	switch {
	case rest == 0:
		return command.Refuse(550, "5.5.0", "%s is the only voter", m.Name)
	case up <= rest/2, upBefore <= len(b.Voters)/2:
		return command.Refuse(450, "4.3.2", "without %s, only %d of %d voters would be up, which is not a quorum",
			m.Name, up, len(b.Voters))
	}
	return command.Answer{}
}

// retireMember makes a member a former one. From now on its certificates are refused, and it gets no
// messages and no lease, the leader's permission to deliver for a few seconds. Its messages are taken over
// when MemberDown confirms that its last lease has expired. The caller sets the cause in former.
func retireMember(t *tables.Tx, m tables.Member, former tables.FormerMember) {
	former.ID, former.Name, former.Serial = m.ID, m.Name, m.Serial
	former.Joined, former.At = m.Joined, t.Now()
	former.Shard, former.Witness = m.Shard, m.Witness
	// Unless it was emptied, the member has not handed over the mail that it has delivered. A witness delivers none.
	former.SafetyNetLost = !m.IsEmptied() && !m.Witness
	t.PutFormer(former)
	m.Retired = t.Now()
	if m.MaintenanceIndex != 0 { // its delivered mail has yet to move
		m.MaintenanceIndex, m.Drained = 0, 0
	}
	m.Remaining, m.RemainingInPass, m.DrainCursor = 0, 0, nil // the search for its messages begins anew
	// MemberDown was applied before, so the takeover of its messages begins now.
	if !m.Up {
		m.Phase, m.TakeoverCursor = tables.PhasePrimaries, nil
	}
	t.PutMember(m)
}
