package scheduler

import (
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

func TestMassLossRequiresMostMailboxesAndConfirmationByJobs(t *testing.T) {
	states := map[rune]func(*account){
		'.': func(*account) {},
		'v': func(a *account) { a.fingerprints[local] = 0 }, // vanished, but no job has run yet
		'e': func(a *account) { a.checkpoint.IsSuspended, a.checkpoint.Copies[local].IsEmptied = true, true },
		'f': func(a *account) { a.fingerprints[local], a.checkpoint.MassLossAt = 0, time.Now() },
		's': func(a *account) { a.checkpoint.IsSuspended, a.checkpoint.MassLossAt = true, time.Now() },
		'u': func(a *account) { a.fingerprints[local], a.checkpoint.MassLossAt, a.isUnlisted = 0, time.Now(), true },
		'b': func(a *account) { a.fingerprints, a.checkpoint.MassLossAt = fingerprints{}, time.Now() },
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
		p, all := newPairWithUsers(len(c.mailboxes))
		for i, letter := range c.mailboxes {
			all[i].checkpoint = summarizeSynced()
			all[i].checkpoint.Through = time.Now()
			all[i].checkpoint.Locations[local] = doveadm.Location{Mail: "/var/vmail/" + all[i].user}
			states[letter](all[i])
		}
		if got := p.detectMassLoss(local).Dir; got != c.wantDir {
			t.Errorf("%s: loss detected in %q, want %q", name, got, c.wantDir)
		}
	}
}

func TestDisabledAccountOnAMissingDiskIsNotForgotten(t *testing.T) {
	_, all := newPairWithUsers(1)
	a := all[0]
	a.isUnlisted, a.state, a.fingerprints = true, replication.Denied, fingerprints{}
	a.checkpoint.Locations[peer] = doveadm.Location{Index: "/var/vmail/ann"}
	if !a.isGone() {
		t.Fatal("account without files wasn't forgotten")
	}

	a.isUnmounted[peer] = true
	if !a.isOnlyOn(peer, true /* isSurveyed */) {
		t.Error("removing the server with the only copy wouldn't need confirmation")
	}
	if a.isGone() {
		t.Error("account was forgotten, although the disk may have its last copy")
	}
}
