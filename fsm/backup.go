package fsm

import (
	"bytes"
	"fmt"
	"io"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A backup lets an operator start anew after all members of a boundary were lost. It contains the replicated rows. A
// restore reads them into the empty state of one new member, and the command Refound then turns that state into a new
// boundary, to which the old members have no access.

// WriteBackup writes the state in the format of a snapshot. It leaves out the private keys of the CA, so
// that a backup cannot be used to issue certificates. A restored boundary gets a new CA.
func WriteBackup(t tables.Tables, w io.Writer) error {
	return writeRows(w, func(yield func(k, v []byte) bool) {
		for k, v := range t.Scan(tables.ReplicatedLow, tables.ReplicatedHigh) {
			if bytes.Equal(k, tables.BoundaryKey) {
				v = removeCAKeys(t, v)
			}
			if !yield(k, v) {
				return
			}
		}
	})
}

// removeCAKeys returns the row of the boundary without private keys.
func removeCAKeys(t tables.Tables, v []byte) []byte {
	var b tables.Boundary
	t.Decode(tables.BoundaryKey, v, &b)
	b.CAKey = nil
	if b.Rotation != nil {
		b.Rotation.CAKey = nil
	}
	out, err := tables.Enc.Marshal(b)
	if err != nil {
		t.Fatal(fmt.Errorf("encode state row: %w", err))
	}
	return out
}

// ReadBackup reads what WriteBackup has written, all or nothing. The state must be
// empty.
func (f *FSM) ReadBackup(r io.Reader) error {
	if at, _ := f.Applied(); at != 0 {
		return fmt.Errorf("state is not empty (last entry is %d)", at)
	}
	return f.Restore(io.NopCloser(r))
}

// MergeShards prepares a state from a backup for a boundary that begins with one member, by moving all messages
// into the first shard. If the backup has no Safety Net, it first drops the delivered mail, and records that
// resubmit requests cannot reach back before the backup.
//
// It changes the state without log entries, because there may be many millions of messages. That is safe only
// before the first member starts. All other members get this state as a snapshot.
func (f *FSM) MergeShards(withoutSafetyNet bool) {
	const messagesPerCommit = 1000
	v := f.View()
	defer v.Close()
	requests := slices.Collect(v.OpenRequests())

	t, n := f.begin(), 0
	for m := range v.Messages(mail.ID{}) {
		_, isKept := safetynet.WhyKept(v.Tables, m, requests)
		switch {
		case withoutSafetyNet && !isKept:
			t.Drop(t.Open(m.ID))
		case m.Shard != tables.FirstShard:
			e := t.Open(m.ID)
			e.Shard = tables.FirstShard
			t.Save(e)
		default:
			continue
		}

		if n++; n%messagesPerCommit == 0 {
			f.commit(t)
			t = f.begin()
		}
	}

	if withoutSafetyNet {
		b, _ := t.Boundary()
		b.HeldFrom = t.Now()
		t.PutBoundary(b)
		for d := range v.Databases() {
			d.Outage.HeldFrom = t.Now()
			t.PutDatabase(d)
		}
	}
	f.commit(t)
}

// restoreBoundary applies Refound. All members of the old boundary are retired: they count as removed, and their
// messages are taken over by the new first member. Delivery is suspended until an operator resumes it, because it is
// not known what was delivered after the backup.
//
// The entry has the time of the backup, so t.Now() is that time here.
func restoreBoundary(t *tables.Tx, c command.Refound) command.Answer {
	b, _ := t.Boundary()
	_, isMember := t.Member(c.First.ID)
	_, isFormer := t.Former(c.First.ID)
	hasOwnIdentity := c.Boundary != "" && c.Boundary != b.Boundary
	switch {
	case b.Boundary == "":
		return command.Refuse(550, "5.5.0", "no cluster to restore")
	case !hasOwnIdentity || c.First.ID == 0 || c.First.Name == "":
		return command.Refuse(501, "5.5.4", "a restored cluster requires a new ID and an initial member")
	case isMember || isFormer:
		return command.Refuse(550, "5.5.0", "%s was a member of the cluster that was backed up", c.First.ID)
	case !slices.Equal(b.Voters, []mail.MemberID{c.First.ID}):
		return command.Refuse(550, "5.5.0", "%s is not the only voter", c.First.Name)
	}

	why := fmt.Sprintf("restored from a backup taken at %s", t.Now())
	b.Restored = &tables.Restored{
		PreviousID: b.Boundary,
		Index:      c.Index,
		BackupTime: t.Now(),
		By:         c.By,
		Reason:     c.Reason,
	}

	// The boundary gets a new identity and a new CA.
	b.Boundary = c.Boundary
	b.CA, b.CAKey, b.Rotation = c.CA, c.CAKey, nil
	b.Theft = nil    // a thief of the old boundary does not have the new CA
	b.Opened = false // the new boundary must reach min-voters before it accepts mail
	if c.Name != "" {
		b.Name = c.Name
	}
	t.PutBoundary(b)

	beginHistory(t, c.Index+1, c.Nonce) // from here on, the log differs from that of the old boundary
	retireLost(t, c.First.ID, c.By, why)

	// The first member is the only one that remains.
	m := resetFirstMember(c.First, t.Now())
	m.Since = t.Now()
	// The member counts as having the bytes of all messages so far. Earlier entries have marked those that it lacks
	// as lost.
	m.Complete = t.At.Index
	t.PutMember(m)
	inheritLostName(t, m)

	t.DeleteTokens() // the tokens name the old CA
	t.DeletePeers()  // API clients have certificates from the old CA
	// Without a Key, it covers all queues.
	t.PutSuspension(tables.Suspension{Reason: why, By: c.By, At: t.Now()})

	openBoundary(t)
	return command.Changed
}
