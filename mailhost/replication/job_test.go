package replication

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

// scriptedServers implements Servers by passing each command to a function.
type scriptedServers func(Side, doveadm.Command) (string, error)

func (answer scriptedServers) Execute(_ context.Context, s Side, c doveadm.Command) ([]byte, error) {
	out, err := answer(s, c)
	return []byte(out), err
}

var (
	denied = &doveadm.Outcome{Failure: "unknown user", ExitCode: doveadm.ExitUnknownUser}
	broken = &doveadm.Outcome{Failure: "failed", ExitCode: 75}
)

func failAlways(err error) scriptedServers {
	return func(Side, doveadm.Command) (string, error) { return "", err }
}

func newMailbox(t *testing.T, servers Servers, last checkpoint) *Mailbox {
	site := &Site{Servers: servers, Files: statedir.Dir(t.TempDir()), Logger: hclog.NewNullLogger()}
	site.FolderPatterns = []string{"*"}
	return &Mailbox{site: site, user: "ann", checkpoint: last}
}

func TestActiveServerDecidesWhetherAMailboxIsUnusable(t *testing.T) {
	for name, c := range map[string]struct {
		lookup, reading [2]error // the peer is active
		want            State
	}{
		"the passive server cannot store": {reading: [2]error{Local: broken}, want: Failed},
		"the passive server denies":       {lookup: [2]error{Local: denied}, reading: [2]error{Local: denied}, want: Failed},
		"the user database is down":       {lookup: [2]error{broken, broken}, reading: [2]error{broken, broken}, want: Failed},
		"the active server denies":        {lookup: [2]error{Peer: denied}, reading: [2]error{Peer: denied}, want: Unusable},
		"a system user":                   {reading: [2]error{broken, broken}, want: Unusable},
		"both deny":                       {lookup: [2]error{denied, denied}, reading: [2]error{denied, denied}, want: Denied},
	} {
		servers := scriptedServers(func(s Side, command doveadm.Command) (string, error) {
			if command.Name == "" {
				return "", c.lookup[s]
			}
			return "[]", c.reading[s]
		})

		r := newMailbox(t, servers, checkpoint{}).Replicate(t.Context(), Request{Activation: 1, Active: Peer, Meter: new(Meter)})
		if r.State != c.want {
			t.Errorf("%s: state = %d, want %d", name, r.State, c.want)
		}
	}
}

func TestDisabledAccountKeepsOnlyFingerprintsThatItStillHas(t *testing.T) {
	recorded := Fingerprints{4, 4}
	for seen, want := range map[Fingerprints]Fingerprints{recorded: recorded, {8, 4}: {}} {
		m := newMailbox(t, failAlways(denied), checkpoint{PushActivation: 1, Fingerprints: recorded})
		r := m.Replicate(t.Context(), Request{Activation: 1, Fingerprints: seen, MustLocate: true, Meter: new(Meter)})
		if r.Summary.Fingerprints != want {
			t.Errorf("after a survey that found %v, got the wrong fingerprints %v", seen, r.Summary.Fingerprints)
		}
		if !r.IsLocated {
			t.Error("IsLocated = false for a denied user, want true")
		}
	}
}

func TestVanishedFilesAreRecordedEvenIfTheJobFails(t *testing.T) {
	m := newMailbox(t, failAlways(broken), checkpoint{PushActivation: 1})
	m.Replicate(t.Context(), Request{Activation: 1, HasPassiveVanished: true, Meter: new(Meter)})

	if got := ReadSummary(m.site.Files, m.user).Copies[Peer].Damage; got != Emptied {
		t.Errorf("damage = %d, want Emptied", got)
	}
}

func TestVanishedFilesDoNotHideASwapOfRoles(t *testing.T) {
	old := mailboxState{Phase: resuming, Passive: Local, Damage: RolledBack, IsOverReseedLimit: true}
	m := newMailbox(t, failAlways(broken), checkpoint{PushActivation: 1, mailboxState: old})
	m.Replicate(t.Context(), Request{Activation: 2, Active: Local, HasPassiveVanished: true, Meter: new(Meter)})

	got := loadCheckpoint(m.site.Files, m.user).mailboxState
	if got.Phase != suspended || got.IsOverReseedLimit || got.Passive != Peer || got.Damage != Emptied {
		t.Errorf("state = %+v, want the peer emptied, without the other server's reseed or limit", got)
	}
}

func TestOnlyALargeInitialSyncIsPostponed(t *testing.T) {
	for bytes, want := range map[int]error{bulkBytes: nil, bulkBytes + 1: errPostponed} {
		servers := scriptedServers(func(Side, doveadm.Command) (string, error) { return fmt.Sprintf(`[{"vsize": %d}]`, bytes), nil })
		j := newMailbox(t, servers, checkpoint{}).newJob(Request{MayPostpone: true, Meter: new(Meter)})

		if err := j.measureInitialSync(t.Context(), statusBySide{Local: {"INBOX": {Messages: 1}}}); err != want {
			t.Errorf("initial sync of %d bytes: unexpected result %v", bytes, err)
		}
		if got := j.Meter.Size.Load(); got != int64(bytes) {
			t.Errorf("meter size = %d bytes, want %d", got, bytes)
		}
	}
}

func TestRestartingAFolderSparesOthersThatItsNameMatches(t *testing.T) {
	var expunged []string
	m := newMailbox(t, scriptedServers(func(_ Side, c doveadm.Command) (string, error) {
		switch {
		case c.Name == "fetch" && slices.Contains(c.Args, "Work*"):
			return `[{"mailbox":"Work*","mailbox-guid":"own","uid":"1"},{"mailbox":"Workshop","mailbox-guid":"other","uid":"1"}]`, nil
		case c.Name == "expunge":
			expunged = append(expunged, c.Args...)
		}
		return "[]", nil
	}), checkpoint{})
	m.site.ReadActivation = func(context.Context) (uint64, error) { return 1, nil }

	err := m.newJob(Request{Activation: 1, Meter: new(Meter)}).restartGappedFolder(t.Context(), folder{Name: "Work*", GUID: "own"})
	if err != nil || !slices.Contains(expunged, "own") || slices.Contains(expunged, "other") {
		t.Errorf("expunged %q with error %v, want only the folder's own mail", expunged, err)
	}
}

func TestFullDiskDoesNotTurnAPostponementIntoAFailure(t *testing.T) {
	servers := scriptedServers(func(Side, doveadm.Command) (string, error) { return `[{"FreeBytes": 1}]`, nil })
	j := newMailbox(t, servers, checkpoint{}).newJob(Request{Meter: new(Meter)})

	if err := j.explainFullDisk(t.Context(), errPostponed); classify(err) != Postponed {
		t.Errorf("postponed job returned %q, want errPostponed", err)
	}
	if err := j.explainFullDisk(t.Context(), broken); err == error(broken) {
		t.Error("a real failure doesn't mention the full disk")
	}
}

func TestLongPushRenewsItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMailbox(t, nil, checkpoint{})
		stop, err := m.newJob(Request{}).beginPush(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * pushLease)
		stop()

		if saved := loadCheckpoint(m.site.Files, m.user); time.Since(saved.UnfinishedPush.SeenAt) > pushLease {
			t.Error("push lease wasn't renewed, so mail removed now wouldn't be restored after a failover")
		}
	})
}

func TestLongMergeRenewsItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMailbox(t, scriptedServers(func(Side, doveadm.Command) (string, error) {
			time.Sleep(2 * pushLease)
			return "", broken
		}), checkpoint{})
		_ = m.newJob(Request{Meter: new(Meter)}).syncBothWays(t.Context())

		if saved := loadCheckpoint(m.site.Files, m.user); time.Since(saved.Watches[Local].SyncedAt) > pushLease {
			t.Error("after a crash, the mail that the merge removed last would count as deleted by an admin")
		}
	})
}

// Go can't hide a field from the rest of its package, so this test inspects the
// source instead.
func TestOnlyItsOwnMethodsChangeTheCheckpoint(t *testing.T) {
	assignment := regexp.MustCompile(`\.checkpoint\.[\w.\[\]]+(, [\w.\[\]]+)*( [-+]?= |\+\+)`)
	names, _ := filepath.Glob("*.go") // the pattern is valid
	for _, name := range names {
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if found := assignment.Find(source); found != nil {
			t.Errorf("%s has %q; add a method to record.go", name, found)
		}
	}
}

func TestMovedNameIsInSyncOnlyAsOfItsLastVerification(t *testing.T) {
	servers := scriptedServers(func(_ Side, c doveadm.Command) (string, error) {
		if c.Name == "mailbox path" {
			return "/mail/bob", nil
		}
		return "", broken
	})
	m := newMailbox(t, servers, checkpoint{PushActivation: 1, RecordedIn: 1, Locations: [2]doveadm.Location{Local: {Mail: "/mail/ann"}}})

	verifiedAt := time.Now().Add(-time.Minute)
	request := Request{Activation: 1, UsesFingerprints: true, MustLocate: true, Through: time.Now(), PathVerifiedAt: verifiedAt, Meter: new(Meter)}
	got := m.Replicate(t.Context(), request).Summary
	if !got.Through.Equal(verifiedAt) {
		t.Errorf("Through is %v after the path was verified, want 0", got.Through.Sub(verifiedAt))
	}
	if got.MovedAt.IsZero() {
		t.Error("MovedAt wasn't set")
	}
}

func TestUserStaysRemovedUntilAServerKnowsTheName(t *testing.T) {
	for name, c := range map[string]struct {
		lookup [2]error // the local server is active
		want   bool
	}{
		"both deny":                     {lookup: [2]error{denied, denied}, want: true},
		"the peer is down":              {lookup: [2]error{denied, broken}, want: true},
		"the user database is down":     {lookup: [2]error{broken, broken}, want: true},
		"reused while the peer is down": {lookup: [2]error{Peer: broken}},
		"reused on the passive server":  {lookup: [2]error{Local: denied}},
	} {
		servers := scriptedServers(func(s Side, _ doveadm.Command) (string, error) { return "[]", c.lookup[s] })
		m := newMailbox(t, servers, checkpoint{IsRemoved: true})

		m.Replicate(t.Context(), Request{Activation: 1, Active: Local, Meter: new(Meter)})
		if m.checkpoint.IsRemoved != c.want {
			t.Errorf("%s: IsRemoved is %t, want %t", name, m.checkpoint.IsRemoved, c.want)
		}
	}
}
