package settingsfile

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// peers routes calls to other members by contact.
type peers map[string]link.Mux

func (p peers) Call(ctx context.Context, addr string, kind byte, body []byte) ([]byte, error) {
	if p[addr] == nil {
		return nil, errors.New("unreachable")
	}
	return p[addr].Serve(ctx, pki.Identity{}, kind, body)
}

func TestRollout(t *testing.T) {
	const first, second, rejected, malformed = `{}`, `{"domains": []}`, `{"groups": []}`, `{`
	synctest.Test(t, func(t *testing.T) {
		b := admintest.NewTopology(t, 1, 1, admintest.Witness)
		network := peers{}
		var syncers []*Syncer
		v := b.View()
		for m := range v.Members() {
			s := &Syncer{Path: filepath.Join(t.TempDir(), "settings.json"), Self: m.ID, State: b, Caller: network, Logger: hclog.NewNullLogger()}
			network[m.ID.Contact(m.Addr)] = link.Mux{}
			s.HandleRequests(network[m.ID.Contact(m.Addr)])
			syncers = append(syncers, s)
		}
		v.Close()

		var applied []string
		leader := syncers[0]
		leader.Path = "" // it still applies the others' file
		leader.Apply = func(_ context.Context, previous tables.SettingsFile, content []byte, _ string) error {
			if string(content) == rejected {
				return &api.Problem{Text: "too risky", Forceable: true}
			}
			b.Must(command.KindSettingsFile, command.SettingsFile{IfRevision: previous.Revision, Content: content})
			applied = append(applied, string(content))
			return nil
		}

		var p progress
		for i, step := range []struct {
			files   [2]string
			wait    time.Duration
			applied []string
			problem string
		}{
			{files: [2]string{first, malformed}},
			{files: [2]string{first, first}, applied: []string{first}},
			{files: [2]string{second, first}, wait: rolloutTime - time.Minute},
			{files: [2]string{second, first}, wait: time.Minute, problem: "on m2 is not in force"},
			{files: [2]string{second, second}, applied: []string{second}},
			{files: [2]string{rejected, rejected}, problem: "too risky; if the file is correct"},
			{files: [2]string{second, second}, wait: time.Hour},
			{files: [2]string{malformed, malformed}, wait: time.Hour},
			{files: [2]string{first, first}, applied: []string{first}},
		} {
			for j, content := range step.files {
				if err := os.WriteFile(syncers[j+1].Path, []byte(content), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			applied = nil
			leader.sync(t.Context(), &p)
			time.Sleep(step.wait)
			problems := strings.Join(mail.ProblemTexts(leader.sync(t.Context(), &p)), "\n")

			if !slices.Equal(applied, step.applied) {
				t.Errorf("step %d: applied %q, want %q", i, applied, step.applied)
			}
			if (problems == "") != (step.problem == "") || !strings.Contains(problems, step.problem) {
				t.Errorf("step %d: got problems %q, want %q", i, problems, step.problem)
			}
		}
	})
}

// restoredState makes a cluster look as if it has just been restored from a backup.
type restoredState struct{ *admintest.Boundary }

func (s restoredState) View() *tables.View {
	v := s.Boundary.View()
	v.Settings().Boundary.Restored = &tables.Restored{}
	return v
}

// A restored cluster accepts mail while its delivery is suspended, so it needs
// the recipients that were declared after the backup.
func TestFileIsAppliedWhileARestoreIsReviewed(t *testing.T) {
	b := admintest.NewTopology(t, 1)
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"min-voters": "1"}})
	s := &Syncer{Path: filepath.Join(t.TempDir(), "settings.json"), State: restoredState{b}, Caller: peers{}, Logger: hclog.NewNullLogger()}
	v := b.View()
	s.Self = v.Settings().Members[0].ID
	v.Close()
	if err := os.WriteFile(s.Path, []byte(`{"domains": []}`), 0o600); err != nil {
		t.Fatal(err)
	}

	applications := 0
	s.Apply = func(context.Context, tables.SettingsFile, []byte, string) error { applications++; return nil }
	s.sync(t.Context(), new(progress))
	if applications != 1 {
		t.Errorf("the file was applied %d times", applications)
	}
}

// newSoleSyncer returns the syncer of a cluster's only voter, whose file has the given content.
func newSoleSyncer(t *testing.T, b *admintest.Boundary, content string) *Syncer {
	s := &Syncer{Path: filepath.Join(t.TempDir(), "settings.json"), Self: admintest.M1, State: b, Caller: peers{}}
	if err := os.WriteFile(s.Path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

const forOneVoter = `{"parameters": {"min-voters": "1"}}`

func TestSurvivorDoesNotDecideAlone(t *testing.T) {
	for content, wantApplied := range map[string]bool{`{}`: false, forOneVoter: true} {
		b := admintest.New(t)
		b.SetVoters(1)
		s, isApplied := newSoleSyncer(t, b, content), false
		s.Apply = func(context.Context, tables.SettingsFile, []byte, string) error { isApplied = true; return nil }

		problems := strings.Join(mail.ProblemTexts(s.sync(t.Context(), new(progress))), "\n")
		if isApplied != wantApplied || strings.Contains(problems, "add the missing members") == wantApplied {
			t.Errorf("%s: applied: %t; problems: %q", content, isApplied, problems)
		}
	}
}

func TestFirstFileNeedsAMajorityOfTheExpectedMembers(t *testing.T) {
	s := Syncer{CountExpected: func() int { return 5 }}
	votes := map[mail.MemberID]vote{1: {Content: []byte(forOneVoter)}}
	for isAwaited, want := range map[bool]int{true: 5, false: 1} {
		settings := &tables.Settings{Params: params.Defaults, Boundary: tables.Boundary{AwaitsSettings: isAwaited}}
		if got := s.intendedSize(settings, votes); got != want {
			t.Errorf("awaited: %t: got %d voters, want %d", isAwaited, got, want)
		}
	}
}

func TestRepeatedConflictIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSoleSyncer(t, admintest.NewTopology(t, 1), forOneVoter)
		s.Apply = func(context.Context, tables.SettingsFile, []byte, string) error {
			return &api.Problem{Text: "changed in the meantime", Outdated: true}
		}

		var p progress
		for attempt, want := range []int{0, 1, 1} {
			if problems := s.sync(t.Context(), &p); len(problems) != want {
				t.Errorf("attempt %d: got %v, want %d problems", attempt+1, problems, want)
			}
			time.Sleep(retryInterval)
		}
	})
}

func TestElect(t *testing.T) {
	a, b := vote{IsConfigured: true, Digest: "a", Content: []byte("a")}, vote{IsConfigured: true, Digest: "b", Content: []byte("b")}
	broken, none := vote{IsConfigured: true}, vote{}
	for _, c := range []struct {
		name      string
		votes     []vote
		voters    int
		isAwaited bool
		want      string
	}{
		{"a majority", []vote{a, b, b}, 3, false, "b"},
		{"a tie", []vote{a, a, b, b}, 4, false, ""},
		{"a majority of those that respond", []vote{a, a}, 5, false, ""},
		{"broken files", []vote{broken, broken, broken}, 3, true, ""},
		{"never configured", []vote{none, none, none}, 3, false, ""},
		{"dropped before the first application", []vote{none, none}, 3, true, "{}"},
		{"still configured on one member", []vote{none, none, broken}, 3, true, ""},
		{"dropped, but the others are silent", []vote{none}, 3, true, ""},
	} {
		votes := map[mail.MemberID]vote{}
		for i, x := range c.votes {
			votes[mail.MemberID(i+1)] = x
		}
		if got, _ := elect(votes, c.voters, c.isAwaited); string(got.Content) != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got.Content, c.want)
		}
	}
}
