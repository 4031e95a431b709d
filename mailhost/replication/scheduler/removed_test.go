package scheduler

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
	"mailraft/mailhost/userfiles"

	"github.com/hashicorp/go-hclog"
)

// removalSite runs full rounds for users whose mailboxes were synced earlier
// but whose jobs now all fail. The local server is active.
type removalSite struct {
	*Pair
	t          *testing.T
	activation uint64
	users      []string
	denied     [2][]string // by side
	missing    []string    // users with no files on server missingOn
	missingOn  side
	lookupCode int  // exit code for a denied user
	isReadOnly bool // the hook cannot move files
	isListed   bool // Dovecot lists kim

	lock    sync.Mutex
	retired []string // home directories that the hook has archived
	erased  []string
}

// newRemovalSite returns a site from which user kim has been removed.
func newRemovalSite(t *testing.T) *removalSite {
	s := &removalSite{t: t, activation: 1, users: []string{"ann", "bob", "kim"}, lookupCode: doveadm.ExitUnknownUser}
	s.denied, s.missing = [2][]string{{"kim"}, {"kim"}}, []string{"kim"}
	s.Pair = &Pair{files: &statedir.Buffer{Disk: statedir.Dir(t.TempDir())}}

	s.mustStore(usersFile, s.users)
	s.mustStore(seededFile, seededServers{true, true})
	for _, user := range s.users {
		s.storeCheckpoint(user, func(*storedCheckpoint) {})
	}
	return s
}

func (s *removalSite) mustStore(name string, value any) {
	if err := statedir.Store(s.files, name, value); err != nil {
		s.t.Fatal(err)
	}
}

// storedCheckpoint is a subset of the checkpoint file's fields, used to fake
// the state left by an earlier run of the service.
type storedCheckpoint struct {
	AliasOf     string
	Activation  uint64
	Through     time.Time
	Passive     side
	Damage      replication.Damage
	Quarantined int
	Phase       string
	Inventory   struct{ Lost int }
	Folders     [2]map[string]mailbox.Folder
	Locations   [2]doveadm.Location
	Storage     [2]userfiles.Storage
}

// storeCheckpoint writes the checkpoint for a synced mailbox, after applying
// change to it.
func (s *removalSite) storeCheckpoint(user string, change func(*storedCheckpoint)) {
	r := storedCheckpoint{Activation: 1, Through: time.Now(), Passive: peer}
	r.Folders[local] = map[string]mailbox.Folder{"INBOX": {Messages: 1}}
	for _, side := range replication.BothSides {
		r.Locations[side] = doveadm.Location{Index: user, Mail: user, Home: user}
		r.Storage[side] = userfiles.Storage{Owner: "5000:5000", Home: user}
	}
	change(&r)
	s.mustStore(user+".json", r)
}

// play restarts the service, runs it for the given duration, and returns the
// last result.
func (s *removalSite) play(length time.Duration) (r Result) {
	files := s.files
	s.Pair = &Pair{Logger: hclog.NewNullLogger(), Boundary: s, Peer: "mbx2:12345", usesFingerprints: true}
	s.attach(s, files)

	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(slowThreshold / 2) {
		r, _ = s.synchronize(s.t.Context(), Roles{Activation: s.activation}, testRound)
	}
	s.running.Wait()
	return r
}

func (s *removalSite) Roles(context.Context) (Roles, error) {
	return Roles{Activation: s.activation}, nil
}

func (s *removalSite) Report(context.Context, Result) error { return nil }

func (s *removalSite) checkPeer(context.Context) error { return nil }

func (s *removalSite) survey(_ context.Context, on side, r doveadm.SurveyRequest) (found doveadm.Survey, _ error) {
	for _, l := range r.Locations {
		fingerprint := doveadm.Fingerprint(slices.Index(s.users, l.Index) + 1)
		if on == s.missingOn && slices.Contains(s.missing, l.Index) {
			fingerprint = 0
		}
		found.Fingerprints = append(found.Fingerprints, fingerprint)
	}
	return found, nil
}

func (s *removalSite) Execute(_ context.Context, on side, c doveadm.Command) ([]byte, error) {
	if c.IsHook && c.Args[0] == "disks" {
		return nil, nil // none is full
	}
	if c.IsHook {
		return s.runHook(on, c.Args[0], c.Args[2])
	}
	if slices.Equal(c.Args, doveadm.UserList.Args) {
		if s.isListed {
			return []byte("root\nkim\n"), nil
		}
		return []byte("root\n"), nil
	}

	user := c.User
	if c.Name == "" {
		user = c.Args[len(c.Args)-1]
	}
	switch {
	case slices.Contains(s.denied[on], user):
		return nil, &doveadm.Outcome{Failure: "no user", ExitCode: s.lookupCode}
	case slices.Contains(c.Args, "-u"):
		return nil, nil
	case slices.Contains(s.denied[on.Other()], user): // the job must reach the server that denies the user
		return nil, &doveadm.Outcome{Failure: "no user", ExitCode: s.lookupCode}
	}
	return nil, &doveadm.Outcome{Failure: "failed", ExitCode: 75}
}

func (s *removalSite) runHook(on side, operation, home string) ([]byte, error) {
	s.lock.Lock()
	defer s.lock.Unlock()
	switch {
	case operation == "inspect" && on == s.missingOn && slices.Contains(s.missing, home):
		return []byte("missing\n"), nil
	case operation == "retire" && s.isReadOnly:
		return nil, &doveadm.Outcome{Failure: "permission denied"}
	case operation == "retire" && on == peer:
		s.retired = append(s.retired, home)
		return []byte(home + ".former\n"), nil
	case operation == "erase" && on == peer:
		s.erased = append(s.erased, home)
	}
	return nil, nil
}

func TestRemovedUsersMailboxIsListedAndDeletedAfterThirtyDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRemovalSite(t)
		s.mustStore("kim.deleted", map[string]int64{"guid": 1})
		s.isListed = true
		s.play(2 * time.Minute)
		if _, err := s.files.Read("kim.deleted"); err == nil {
			t.Error("the removed user still has a ledger")
		}

		s.isListed = false
		r := s.play(2 * time.Minute)
		if slices.ContainsFunc(r.Exceptions, func(e Exception) bool { return e.Mailbox == "kim" }) {
			t.Errorf("the removed user is an exception: %+v", r.Exceptions)
		}

		time.Sleep(29 * 24 * time.Hour)
		s.play(time.Minute)
		listed := replication.ListRemoved(s.files)
		if len(listed) != 1 || listed[0].Path != "kim.former" || listed[0].Server != "mbx2" || s.erased != nil {
			t.Errorf("after 29 days: listed %+v and deleted %v, want kim's archive kept", listed, s.erased)
		}

		time.Sleep(24 * time.Hour)
		s.play(time.Minute)
		if listed = replication.ListRemoved(s.files); len(listed) > 0 || !slices.Equal(s.erased, []string{"kim"}) {
			t.Errorf("after 30 days: listed %+v and deleted %v, want kim's archive deleted", listed, s.erased)
		}
	})
}

func TestArchiveWithMissingMailIsKeptUntilAnAdminDeletesIt(t *testing.T) {
	for name, change := range map[string]func(*storedCheckpoint){
		"suspended":   func(c *storedCheckpoint) { c.Phase = "suspended" },
		"quarantined": func(c *storedCheckpoint) { c.Quarantined = 1 },
		"wiped":       func(c *storedCheckpoint) { c.Inventory.Lost = 1 },
		"alias":       func(c *storedCheckpoint) { c.AliasOf = "lee" },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newRemovalSite(t)
			s.storeCheckpoint("kim", change)
			s.storeCheckpoint("lee", func(c *storedCheckpoint) { c.Phase = "suspended" })
			s.isReadOnly = true // the decision must survive a restart
			s.play(time.Minute)
			s.isReadOnly = false
			s.play(2 * time.Minute)

			deleteKept := func(user string) int {
				response, _ := s.submitRequest(t.Context(), AdminRequest{User: user, Action: replication.DeleteKept})
				s.synchronize(t.Context(), Roles{Activation: s.activation}, testRound)
				s.running.Wait()
				return response.Count
			}
			time.Sleep(365 * day)
			s.play(time.Minute)
			deleteKept("ann")
			if listed := replication.ListRemoved(s.files); len(listed) != 1 || !listed[0].IsKept || s.erased != nil {
				t.Errorf("%s: after a year, listed %+v and deleted %v, want kim's archive kept", name, listed, s.erased)
			}

			count := deleteKept("kim")
			if listed := replication.ListRemoved(s.files); count != 1 || len(listed) > 0 || !slices.Equal(s.erased, []string{"kim"}) {
				t.Errorf("%s: counted %d, listed %+v and deleted %v, want kim's archive deleted", name, count, listed, s.erased)
			}
		})
	}
}

func TestMailboxStaysUnlessItsUserWasCertainlyRemoved(t *testing.T) {
	for name, change := range map[string]func(*removalSite){
		"the account is only disabled":    func(s *removalSite) { s.missing = nil },
		"the passive server has the user": func(s *removalSite) { s.denied[peer] = nil },
		"the active server has the user":  func(s *removalSite) { s.denied[local] = nil },
		"the user database is down":       func(s *removalSite) { s.lookupCode = 75 },
		"the active server never got the mail": func(s *removalSite) {
			s.storeCheckpoint("kim", func(r *storedCheckpoint) { r.Through = time.Time{} })
		},
		"the passive server lacks its volume": func(s *removalSite) {
			s.mustStore(seededFile, seededServers{local: true})
			for _, user := range []string{"ann", "bob"} {
				s.storeCheckpoint(user, func(r *storedCheckpoint) { r.Damage = replication.Emptied })
			}
		},
		"another name has the same home": func(s *removalSite) {
			s.storeCheckpoint("ann", func(r *storedCheckpoint) { r.Locations[peer].Home = "kim" })
		},
		"another name is a link to the mailbox": func(s *removalSite) {
			s.storeCheckpoint("ann", func(r *storedCheckpoint) { r.Locations[peer].Index = "kim" })
		},
		"the server has lost the files while it was passive": func(s *removalSite) {
			s.missingOn = peer
			s.play(time.Minute)
			s.missingOn = local // as after a switchover
		},
		"a volume with the user database is not mounted": func(s *removalSite) {
			s.denied, s.missing = [2][]string{s.users, s.users}, s.users
		},
		"the disk was lost, and only the enabled accounts were recovered": func(s *removalSite) {
			s.missing = s.users
			s.play(time.Minute)
			s.missing = []string{"kim"}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newRemovalSite(t)
			change(s)
			if s.play(3 * time.Minute); s.retired != nil {
				t.Errorf("%s: the mailboxes of %v were archived", name, s.retired)
			}
		})
	}
}

// Only fingerprints reveal that two names share a mailbox through a link, and
// they can be discarded while a job is running.
func TestMailboxCountsAsSharedOnceFingerprintsAreDiscarded(t *testing.T) {
	kim := &account{}
	p := &Pair{usesFingerprints: true, accounts: map[string]*account{"kim": kim}}
	if p.isUsedByOtherAccount(kim, peer) {
		t.Error("the only account's mailbox counts as shared")
	}

	p.stopUsingFingerprints()
	if !p.isUsedByOtherAccount(kim, peer) {
		t.Error("the mailbox could be archived without checking for links")
	}
}

func TestNewOwnerIsNotSyncedUntilTheOldMailboxIsArchived(t *testing.T) {
	for activation, want := range map[uint64][]string{1: {"kim"}, 3: nil} { // after a failover, it may have the new owner's mail
		synctest.Test(t, func(t *testing.T) {
			s := newRemovalSite(t)
			s.isReadOnly = true
			r := s.play(time.Minute)
			if !slices.ContainsFunc(r.Failed, func(f Failure) bool { return f.Mailbox == "kim" }) {
				t.Errorf("the failure is not reported: %+v", r.Failed)
			}

			s.isReadOnly, s.denied, s.missing, s.activation = false, [2][]string{}, nil, activation
			if s.play(time.Minute); !slices.Equal(s.retired, want) {
				t.Errorf("in activation %d, the mailboxes of %v were archived", activation, s.retired)
			}
		})
	}
}
