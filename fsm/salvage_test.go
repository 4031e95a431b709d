package fsm

import (
	"math/rand/v2"
	"slices"
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A message that was queued by one cluster is salvaged into another, whose
// directory and databases differ. Each recipient must remain the same person,
// and either have a queue that's served or wait as unrouted.
func TestRandomSalvage(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		old := newRandomSite(t, rng)
		s := old.submission(1, m1, m1, m2, m3)
		s.Envelope.Recipients = []string{"anna@corp.test", "anna-marie@corp.test", "typo@corp.test"}
		id := old.must(command.KindAccept, command.Accept{Submission: s}).ID
		if rng.IntN(2) == 0 {
			old.do(command.KindMessage, command.MessageChange{Op: ops.Redirect, IDs: []mail.ID{id}, Database: "DB2"})
		}
		pending := slices.DeleteFunc(old.row(id).Recipients, func(r tables.Recipient) bool { return r.State != tables.Pending })

		current := newRandomSite(t, rng)
		id = current.must(command.KindAccept, command.Accept{Submission: s, Resolved: pending}).ID
		salvaged := current.row(id).Recipients
		isSame := func(a, b tables.Recipient) bool { return a.Address == b.Address && a.State == b.State }
		if !slices.EqualFunc(salvaged, pending, isSame) {
			t.Errorf("seed %d: %+v became %+v", seed, pending, salvaged)
		}

		v := current.f.View()
		for _, r := range salvaged {
			if _, exists := v.Database(r.Database); r.Database != "" && !exists && !r.Unrouted {
				t.Errorf("seed %d: %s is queued for %s, which doesn't exist", seed, r.Address, r.Database)
			}
		}
		v.Close()
	}
}

// newRandomSite returns a cluster that may have a second database, a mailbox
// that looks like a subaddress, a forward and a catch-all.
func newRandomSite(t *testing.T, rng *rand.Rand) *machine {
	m := newMachine(t)
	m.boundary()
	if rng.IntN(2) == 0 {
		m.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: "maildir:/y"}}})
	}

	c := command.Directory{
		Domains:   []directory.Domain{{Name: "corp.test", Kind: directory.Accepted, Database: "DB1", Delimiters: "-"}},
		Mailboxes: []directory.Mailbox{{Address: "anna@corp.test"}, {Address: "boss@corp.test"}},
	}
	if rng.IntN(2) == 0 {
		c.Mailboxes = append(c.Mailboxes, directory.Mailbox{Address: "anna-marie@corp.test"})
	}
	if rng.IntN(2) == 0 {
		c.Groups = append(c.Groups, directory.Group{Address: "anna@corp.test", Members: []string{"anna@corp.test", "boss@corp.test"}})
	}
	if rng.IntN(2) == 0 {
		c.Groups = append(c.Groups, directory.Group{Address: "*@corp.test", Members: []string{"boss@corp.test"}})
	}
	m.must(command.KindDirectory, c)
	return m
}
