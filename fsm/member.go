package fsm

import (
	"cmp"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/tables"
)

// This file updates and removes existing members. New ones are added in
// join.go.
//
// Removing a member must not lose mail or quorum, so a running member is first
// drained, which moves its mail to the others. It's then retired, which locks
// it out and creates a permanent FormerMember record. Finally, a takeover
// reassigns any mail that it still has, as after a failure (see
// queue.Takeover). Its Member row remains, with RetiredAt set, until no message
// refers to it.

// updateMember applies MemberSet, which changes a member's address or the
// settings from its configuration file. It doesn't require the address to be
// unique, because two members that swap addresses report the change one at a
// time.
func updateMember(t *tables.Tx, c command.MemberSet) command.Result {
	m, ok := t.Member(c.Member)
	switch {
	case !ok || m.IsRetired():
		return command.MemberNotFound(c.Member)
	case c.Addr == "" && c.Settings == nil:
		return command.Reject(501, "5.5.4", "member address is required")
	}
	was := m
	m.Addr = cmp.Or(c.Addr, m.Addr)
	if s := c.Settings; s != nil {
		m.SMTP, m.Host, m.Site = s.SMTP, s.Host, s.Site
	}
	if m.Addr == was.Addr && m.Settings() == was.Settings() {
		return command.Result{}
	}
	if res := checkMemberStrings(m); res.Rejected != nil {
		return res
	}
	t.PutMember(m)
	return command.ChangedOne
}

// recordCertificate applies MemberCert, a member's report of its current
// certificate, the CA that signed it and the newest CA it trusts. A CA that the
// report omits is left unchanged. CA rotation waits for these reports; see
// changeCA.
func recordCertificate(t *tables.Tx, c command.MemberCert) command.Result {
	m, ok := t.Member(c.Member)
	if !ok || m.IsRetired() {
		return command.MemberNotFound(c.Member)
	}
	signing, trusted := cmp.Or(c.SigningCA, m.SigningCA), cmp.Or(c.TrustedCA, m.TrustedCA)
	if m.Serial == c.Serial && m.SigningCA == signing && m.TrustedCA == trusted {
		return command.Result{}
	}
	m.Serial, m.SigningCA, m.TrustedCA = c.Serial, signing, trusted
	t.PutMember(m)
	return command.ChangedOne
}

// removeMember applies MemberRemove.
//
// With c.SkipDrain, it retires the member immediately. Otherwise it only marks
// the member as Leaving and starts a drain, even if the member is down, since
// it may have failed after the administrator's checks. Once the others have its
// mail, the leader repeats the command with SkipDrain set.
//
// c.Compromised reports a stolen disk. For a current member, it's ignored
// unless c.SkipDrain is set too, so the admin API always sets both. For a
// former member, the theft is recorded and nothing else happens.
//
// Removing a former member isn't an error. If the cluster was recovered without
// that member, it's still waiting for the member's disk to turn up (IsAwaited).
// c.SkipDrain then ends the wait, giving up on any mail that exists only on
// that disk.
func removeMember(t *tables.Tx, c command.MemberRemove) command.Result {
	m, ok := t.Member(c.Member)
	former, isFormer := t.FormerMember(c.Member)
	switch {
	case isFormer && c.Compromised:
		recordTheft(t, former.Name)
		return command.ChangedOne
	case isFormer && former.IsAwaited() && c.SkipDrain:
		former.GivenUp = true
		t.PutFormerMember(former)
		return command.ChangedOne
	case isFormer:
		return command.Result{}
	case !ok:
		return command.MemberNotFound(c.Member)
	// Since the leader's decision, an administrator has canceled the removal,
	// or the member has come back and needs to be drained.
	case c.Finishes && (!m.Leaving || m.Up && m.DrainedAt == 0):
		return command.Result{}
	}

	if res := checkQuorumWithout(t, m, c.SkipDrain); res.Rejected != nil {
		return res
	}

	if !c.SkipDrain {
		m.Leaving = true
		m.By, m.Reason = c.By, c.Reason
		queue.BeginDrain(t, &m, c.Linger)
		t.PutMember(m)
		return command.ChangedOne
	}

	retireMember(t, m, tables.FormerMember{
		Cause:  tables.CauseRemoved,
		By:     cmp.Or(c.By, m.By),
		Reason: cmp.Or(c.Reason, m.Reason),
	})
	if c.Compromised {
		recordTheft(t, m.Name)
	}
	return command.ChangedOne
}

// recordTheft records that an attacker has the named member's disk, and revokes
// the tokens, API clients and join secrets that the attacker could use to enroll
// more hosts.
//
// The disk holds the CA's key, so the record stays until a rotation replaces
// the CA. If one is already in progress, the disk holds the new key too. We
// then save that CA's pin, so that finishing this rotation doesn't clear the
// record.
func recordTheft(t *tables.Tx, name string) {
	b, _ := t.Boundary()
	b.Theft = &tables.Theft{Member: name}
	if b.Rotation != nil {
		b.Theft.StolenCAPin = b.Rotation.Pin
	}
	t.PutBoundary(b)
	revokeEnrollment(t)
	revokeJoinSecrets(t)
}

// checkQuorumWithout rejects the removal of a voter if the cluster would be
// without a quorum either during or after the removal, since nothing could then
// be committed. Other voters that are being removed don't count as up. Nor does
// m if skipDrain is set, because it's locked out before Raft drops it from the
// voters.
func checkQuorumWithout(t *tables.Tx, m tables.Member, skipDrain bool) command.Result {
	b, _ := t.Boundary()
	if !slices.Contains(b.Voters, m.ID) {
		return command.Result{}
	}
	upAfter, votersAfter := 0, len(b.Voters)-1
	for _, id := range b.Voters {
		if v, _ := t.Member(id); id != m.ID && v.Up && !v.IsRetired() && !v.Leaving {
			upAfter++
		}
	}
	upDuring := upAfter
	if m.Up && !skipDrain {
		upDuring++ // m keeps voting until it's drained
	}
	switch {
	case votersAfter == 0:
		return command.Reject(550, "5.5.0", "%s is the only voter", m.Name)
	case upAfter <= votersAfter/2, upDuring <= len(b.Voters)/2:
		return command.Reject(450, "4.3.2", "without %s, only %d of %d voters would be up, which is not a quorum",
			m.Name, upAfter, len(b.Voters))
	}
	return command.Result{}
}

// retiredBy returns the member that an encoded command asks to retire, or nil.
func (f *FSM) retiredBy(kind command.Kind, body []byte) *tables.Member {
	switch kind {
	case command.KindMemberRemove:
		var c command.MemberRemove
		if tables.Dec.Unmarshal(body, &c) == nil && c.SkipDrain {
			return f.Settings().Member(c.Member)
		}
	case command.KindMemberAdd:
		var c command.MemberAdd
		if tables.Dec.Unmarshal(body, &c) != nil {
			return nil
		}
		if c.Expected != nil {
			return f.Settings().Member(c.Expected.Replace)
		}
		v := f.View()
		defer v.Close()
		token, _ := v.Token(c.Token)
		return f.Settings().Member(token.Replace)
	}
	return nil
}

// retireMember turns m into a former member. From now on, its certificates are
// rejected and it gets no messages or leases. The takeover starts once
// MemberDown confirms that its last lease has expired. The caller must set
// former.Cause.
func retireMember(t *tables.Tx, m tables.Member, former tables.FormerMember) {
	former.ID, former.Name, former.Serial = m.ID, m.Name, m.Serial
	former.Joined, former.At = m.Joined, t.Now()
	former.Shard, former.Witness = m.Shard, m.Witness
	// Unless the member was fully drained, we lose its Primary Safety Net.
	// Witnesses never deliver mail, so they don't have any.
	former.SafetyNetLost = !m.IsFullyDrained() && !m.Witness
	t.PutFormerMember(former)
	m.RetiredAt = t.Now()
	// A drain for maintenance skips delivered mail. Cancel it, or the takeover
	// would skip that mail too.
	if m.MaintenanceIndex != 0 {
		m.MaintenanceIndex, m.DrainedAt = 0, 0
	}
	// A retired member's takeover has an extra phase at the end, which uses the
	// drain's scan to reassign delivered mail. Reset that scan's progress.
	m.Remaining, m.RemainingInPass, m.DrainCursor = 0, 0, nil
	// If MemberDown has already been applied, restart the takeover so that it
	// gets to the extra phase.
	if !m.Up {
		m.Phase, m.TakeoverCursor = tables.PhasePrimaries, nil
	}
	t.PutMember(m)
}
