package scheduler

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// An alias's job must not undo the old server's changes after the owner's job
// has removed the marker for its merge.
func TestAliasJobDoesNotPreemptMerge(t *testing.T) {
	for step := range 50 {
		testSeededPair(t, 4, func(p seededPair) {
			syncAlias := func() {
				alias, _ := p.service.site.Open("info")
				alias.Replicate(p.t.Context(), replication.Request{
					Activation: p.activation, Active: p.active, Began: time.Now(), Meter: new(replication.Meter),
				})
			}
			syncAlias()
			p.runRounds()
			p.servers[local].act(action{kind: moves, folder: "Work", target: "INBOX", uid: p.listFolders(local, "Work")[0].UID})
			p.activate()
			p.servers[peer].logIn()

			p.runRoundWith(step, syncAlias)
			p.runRounds()
			p.expect(peer, "Work", 3)
		})
	}
}

// aliasedPair lists two more names for the model's mailbox. It implements
// servers, and serializes their jobs' access to the model.
type aliasedPair struct {
	seededPair
	mu      sync.Mutex
	syncs   map[string]int // by name
	failure error          // the error for the real name's commands, if any

	isUnlisted bool // the real name is missing from the user list
}

func (p *aliasedPair) listAliases() {
	p.syncs = map[string]int{}
	p.service.servers, p.service.site.Servers = p, p
}

func (p *aliasedPair) Execute(ctx context.Context, s side, c doveadm.Command) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case c.Name == "" && slices.Contains(c.Args, "*") && p.isUnlisted:
		return []byte("abuse\ninfo\n"), nil
	case c.Name == "" && slices.Contains(c.Args, "*"):
		return []byte("abuse\nann\ninfo\n"), nil
	case p.failure != nil && (c.User == modelUser || slices.Contains(c.Args, modelUser)):
		return nil, p.failure
	case c.UsesTunnel:
		p.syncs[c.User]++
	}
	return p.history.Execute(ctx, s, c)
}

func (p *aliasedPair) survey(ctx context.Context, s side, r doveadm.SurveyRequest) (doveadm.Survey, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.history.survey(ctx, s, r)
}

func TestAliasesFollowTheOwnerOfTheirMailbox(t *testing.T) {
	for _, start := range []func(*testing.T, int, func(seededPair)){testSeededPair, testWatchedPair} {
		start(t, 3, func(seeded seededPair) {
			p := &aliasedPair{seededPair: seeded}
			for range 2 {
				p.restartService()
				p.listAliases()
				p.runRounds()
				time.Sleep(2 * checkInterval)
				p.saveTo("Work")

				r := p.runRounds()
				if !r.isAllClear() || !r.IsSeeded || len(r.Healthy) != 3 || r.Seeding.Mailboxes+len(r.Unreplicated[local]) > 0 {
					p.t.Errorf("got %+v, want a seeded server and three healthy names", r)
				}
				if len(p.syncs) != 1 || p.syncs[modelUser] == 0 {
					p.t.Errorf("syncs by name: %v", p.syncs)
				}
			}

			p.failure = errBroken
			p.saveTo("Work")
			time.Sleep(2 * checkInterval)
			if r := p.runRounds(); len(r.Healthy) > 0 {
				p.t.Errorf("%s reported as in sync while their mailbox is failing", strings.Join(r.Healthy, ", "))
			}
		})
	}
}

func TestAliasTakesOverFromADisabledOwner(t *testing.T) {
	testWatchedPair(t, 3, func(seeded seededPair) {
		p := &aliasedPair{seededPair: seeded}
		p.listAliases()
		p.runRounds()

		for n, failure := range []error{&doveadm.Outcome{Failure: "unknown user", ExitCode: doveadm.ExitUnknownUser}, nil} {
			p.failure = failure
			for range 2 {
				clear(p.syncs)
				p.saveTo("Work")
				p.runRounds()
			}

			if r := p.runRounds(); len(r.Failed) > 0 || len(p.syncs) != 1 || (p.syncs[modelUser] > 0) != (failure == nil) {
				p.t.Errorf("step %d: syncs by name: %v; failures: %v", n, p.syncs, r.Failed)
			}
			p.expect(peer, "Work", 5+2*n)
		}
	})
}

// The account is renamed, but keeps its directory.
func TestFormerNameDoesNotHoldBackTheReport(t *testing.T) {
	for _, isListed := range []bool{true, false} {
		testWatchedPair(t, 3, func(seeded seededPair) {
			p := &aliasedPair{seededPair: seeded}
			p.listAliases()
			time.Sleep(checkInterval)
			p.runRounds()

			p.failure, p.isUnlisted = &doveadm.Outcome{Failure: "unknown user", ExitCode: doveadm.ExitUnknownUser}, !isListed
			var r Result
			for range 3 {
				time.Sleep(24 * time.Hour)
				p.saveTo("Work")
				p.runRounds()
				r = p.runRounds()
			}
			if _, isKnown := p.service.accounts[modelUser]; !r.isAllClear() || isKnown != isListed {
				p.t.Errorf("listed: %t, known: %t, exceptions: %v, failures: %v", isListed, isKnown, r.Exceptions, r.Failed)
			}
			p.expect(peer, "Work", 6)
		})
	}
}

func TestDisabledOwnerKeepsTheRecordOfALossUntilItIsAccepted(t *testing.T) {
	for _, isListed := range []bool{true, false} {
		testDisabledOwnersLoss(t, isListed)
	}
}

func testDisabledOwnersLoss(t *testing.T, isListed bool) {
	for name, lose := range map[string]func(seededPair){
		"wiped":     seededPair.wipeBoth,
		"suspended": func(p seededPair) { p.loseVolume(local) },
	} {
		if name == "wiped" && !isListed {
			continue // with no name and no files, it counts as a deleted user
		}
		testWatchedPair(t, 3, func(seeded seededPair) {
			p := &aliasedPair{seededPair: seeded}
			p.listAliases()
			p.runRounds()
			lose(seeded)
			p.runRounds()

			p.failure = &doveadm.Outcome{Failure: "unknown user", ExitCode: doveadm.ExitUnknownUser}
			p.isUnlisted = !isListed
			for range 3 {
				time.Sleep(2 * checkInterval)
				p.runRounds()
			}
			if s := replication.ReadSummary(p, modelUser); s.Lost == 0 && !s.IsSuspended {
				p.t.Errorf("%s: the loss was forgotten: %+v", name, s)
			}

			answer := p.runRequest(replication.AcceptLoss)
			if s := replication.ReadSummary(p, modelUser); answer.Failure != "" || len(answer.Notes) == 0 || s.AllowsAdminRequest() {
				p.t.Errorf("%s, listed: %t: accepting the loss returned %+v and left %+v", name, isListed, answer, s)
			}
		})
	}
}

func TestLossCannotBeAcceptedThroughAnAlias(t *testing.T) {
	c := Control{stateDir: statedir.Dir(t.TempDir())}
	err := errors.Join(
		statedir.Store(c.stateDir, "old.json", storedCheckpoint{AliasOf: "new"}),
		statedir.Store(c.stateDir, "new.json", storedCheckpoint{Quarantined: 1}),
	)
	if err != nil {
		t.Fatal(err)
	}

	_, err = c.execute(t.Context(), AdminRequest{User: "old", Action: replication.AcceptLoss})
	if err == nil || !strings.Contains(err.Error(), "is replicated as new") {
		t.Errorf("got %v, want a refusal that names the owner", err)
	}
}

// The report names the failing mailbox, and the cluster decides whether to go ahead.
func TestAliasOfAFailingMailboxDoesNotDelayASwitchover(t *testing.T) {
	for _, start := range []func(*testing.T, int, func(seededPair)){testSeededPair, testWatchedPair} {
		start(t, 3, func(seeded seededPair) {
			p := &aliasedPair{seededPair: seeded}
			p.listAliases()
			p.runRounds()

			p.failure = errBroken
			p.saveTo("Work")
			time.Sleep(time.Minute)
			p.service.catchUpBegan = time.Now()
			if p.service.hasCaughtUp() {
				p.t.Error("catch-up ended before the owner's job ran")
			}
			if r := p.runRounds(); len(r.Failed) == 0 || !p.service.hasCaughtUp() {
				p.t.Errorf("the catch-up is still waiting; failures: %v", r.Failed)
			}
		})
	}
}
