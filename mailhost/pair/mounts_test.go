package pair

import (
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
)

func TestMassLossNeedsMostListedMailboxesAndTriedOnes(t *testing.T) {
	states := map[rune]func(*job){
		'.': func(*job) {},
		'v': func(j *job) { j.seen[local] = 0 }, // vanished, and not tried yet
		'e': func(j *job) { j.last.Phase, j.last.IsEmptied[local] = suspended, true },
		'f': func(j *job) { j.seen[local], j.last.LostAt = 0, time.Now() },
		's': func(j *job) { j.last.Phase, j.last.LostAt = suspended, time.Now() },
		'u': func(j *job) { j.seen[local], j.last.LostAt, j.isUnlisted = 0, time.Now(), true },
		'b': func(j *job) { j.seen, j.last.LostAt = fingerprints{}, time.Now() },
	}
	for name, c := range map[string]struct{ mailboxes, wantDir string }{
		"Dovecot has created empty mailboxes": {mailboxes: "eeevvvv..", wantDir: "/var/vmail"},
		"Dovecot may not create them":         {mailboxes: "fffvv", wantDir: "/var/vmail"},
		"a site of two users":                 {mailboxes: "ee", wantDir: "/var/vmail"},
		"the site has moved its mail":         {mailboxes: "vvvvv.."},
		"half of the mailboxes are lost":      {mailboxes: "eee..."},
		"a backup was restored":               {mailboxes: "sssss"},
		"a large domain was removed":          {mailboxes: "uuuu."},
		"the passive server lacks them too":   {mailboxes: "bbbb"},
	} {
		p, jobs := newPairWithUsers(len(c.mailboxes))
		for i, letter := range c.mailboxes {
			jobs[i].last = checkpoint{Through: time.Now(), Folders: folders{local: {"INBOX": {Messages: 1}}}}
			jobs[i].last.Locations[local] = doveadm.Location{Mail: "/var/vmail/" + jobs[i].account.user}
			states[letter](jobs[i])
		}
		if got := p.findMassLoss(local).Dir; got != c.wantDir {
			t.Errorf("%s: the loss is in %q, want %q", name, got, c.wantDir)
		}
	}
}

func TestDisabledAccountOnAMissingDiskIsNotForgotten(t *testing.T) {
	_, jobs := newPairWithUsers(1)
	j := jobs[0]
	j.isUnlisted, j.err, j.seen = true, errDenied, fingerprints{}
	j.last.Locations[peer] = doveadm.Location{Index: "/var/vmail/ann"}
	if !j.isGone() {
		t.Fatal("an account without files is kept")
	}

	j.isUnmounted[peer] = true
	if !j.isOnlyOn(peer) {
		t.Error("giving up that server needs no consent")
	}
	if j.isGone() {
		t.Error("the account is forgotten, although the disk may have its last copy")
	}
}
