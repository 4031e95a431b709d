package scheduler

import (
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// An audit lists the whole mailbox, so it must not follow every change. With -v,
// the test also prints how many commands each change costs.
func TestOnlyScansAndRepairsAreAudited(t *testing.T) {
	perform := func(kind actionKind) func(seededPair) {
		return func(p seededPair) {
			p.servers[local].act(action{kind: kind, folder: "Work", target: "INBOX", uid: p.listFolders(local, "Work")[0].UID})
		}
	}
	expire := func(p seededPair) {
		p.mustChange(local, mailbox.Client.Destroy, mailbox.InFolders(mail.ExpungedFolder).All())
	}

	for _, c := range []struct {
		name      string
		change    func(seededPair)
		isAudited bool
	}{
		{name: "delivery", change: func(p seededPair) { p.send(p.addLetter(), false) }},
		{name: "flag", change: perform(marksRead)},
		{name: "move", change: perform(moves)},
		{name: "copy", change: perform(copiesMail)},
		{name: "delete", change: perform(deletes)},
		{name: "autoexpunge", change: expire},
		{name: "doveadm expunge", change: func(p seededPair) { p.expungeOldest(local, "Work") }},
		{name: "purge", change: func(p seededPair) {
			p.service.site.ListPurgedFolders = func() []string { return []string{"Work"} }
			p.loseFiles(1)
		}},
		{name: "daily scan", isAudited: true, change: func(p seededPair) {
			time.Sleep(24 * time.Hour)
			p.servers[local].(*modelServer).logouts++
		}},
		{name: "merge", isAudited: true, change: func(p seededPair) { p.servers[peer].logIn() }},
		{name: "reseed", isAudited: true, change: func(p seededPair) { p.loseVolume(peer) }},
	} {
		testSeededPair(t, 20, func(p seededPair) {
			p.useFingerprints()
			perform(deletes)(p)
			p.expungeOldest(local, "Work")
			p.runRounds()

			c.change(p)
			commands, isAudited := 0, false
			p.aroundCommand = func(command doveadm.Command) func() {
				commands++
				isAudited = isAudited || strings.HasSuffix(command.Name, "fetch") && slices.Contains(command.Args, dovecot.RemovedPrefix+"*")
				return func() {}
			}
			p.runRounds()

			p.t.Logf("%s: %d commands", c.name, commands)
			if isAudited != c.isAudited {
				p.t.Errorf("%s: audited = %v, want %v", c.name, isAudited, c.isAudited)
			}
		})
	}
}
