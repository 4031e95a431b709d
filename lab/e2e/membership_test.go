//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// addMember adds a new member to a shard and starts it. Shards are numbered from 1.
func (b *boundary) addMember(shard int) (*loopback.Member, error) {
	number := len(b.Members) + 1
	if b.Witness {
		number--
	}
	if err := b.CreateMember(loopback.Placement{Name: fmt.Sprint("m", number), Shard: shard}); err != nil {
		return nil, err
	}
	m := b.Members[len(b.Members)-1]
	return m, b.Join(b.ctx, m, "--shard", fmt.Sprint(shard))
}

// members returns the member list as reported by the first running member.
func (b *boundary) members() []api.MemberInfo {
	b.t.Helper()
	for _, m := range b.Members {
		if !m.Running() {
			continue
		}
		c := api.NewClient(m.Socket)
		defer c.Close()
		var l api.List[api.MemberInfo]
		if err := c.Get(b.ctx, "/v1/members", nil, &l); err == nil {
			return l.Items
		}
	}
	return nil
}

// awaitVoters waits until the cluster has exactly these members, all up and voting.
func (b *boundary) awaitVoters(names ...string) {
	b.t.Helper()
	b.eventually("the voters are "+strings.Join(names, ", "), func() error {
		ms := b.members()
		text := ""
		for _, m := range ms {
			text += fmt.Sprintf("%s %s %s left=%d; ", m.Name, m.State, m.Role, m.RemainingMessages)
		}
		if len(ms) != len(names) {
			return errors.New(text)
		}
		for i, m := range ms {
			if m.Name != names[i] || m.State != api.MemberUp || m.Role == api.RoleNonVoter {
				return errors.New(text)
			}
		}
		return nil
	})
}

// dropMember stops a member and removes it from the test's member list.
func (b *boundary) dropMember(m *loopback.Member) {
	m.Stop()
	var rest []*loopback.Member
	for _, x := range b.Members {
		if x != m {
			rest = append(rest, x)
		}
	}
	b.Members = rest
}

// A member loses its disk under load and rejoins with the same name. The others
// must deliver its messages.
func TestLostDisk(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	for _, m := range []*loopback.Member{b.Members[2], b.leader()} {
		time.Sleep(3 * time.Second)
		began := time.Now()
		if err := b.Replace(b.ctx, m); err != nil {
			t.Fatal(err)
		}
		b.awaitVoters("m1", "m2", "m3")
		t.Logf("%s lost its disk, and was a voter again after %s", m.Name, time.Since(began).Round(time.Millisecond))
		b.awaitReady()
	}
	time.Sleep(2 * time.Second)
	stop()
	out := b.cli("boundary", "former", "-o", "jsonl")
	if strings.Count(out, `"cause":"replaced"`) != 2 {
		t.Errorf("former members: %s", out)
	}
	if out := b.cli("boundary", "members"); strings.Count(out, "lost Safety Net mail delivered before") != 2 {
		t.Errorf("the lost Safety Net is not reported: %s", out)
	}
	if out := b.cli("safetynet", "summary", "-o", "json"); !strings.Contains(out, `"gaps"`) {
		t.Errorf("the Safety Net summary has no gaps: %s", out)
	}
	b.audit(s.Ledger)
	b.checkSameState()
}

// Two members join under load. Then two are removed, one of which is down.
func TestGrowAndShrink(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	for range 2 {
		time.Sleep(2 * time.Second)
		began := time.Now()
		if _, err := b.addMember(1); err != nil {
			t.Fatal(err)
		}
		b.eventually("the new member votes", func() error {
			ms := b.members()
			if n := len(b.Members); len(ms) != n || ms[n-1].State != api.MemberUp || ms[n-1].Role == api.RoleNonVoter {
				return fmt.Errorf("%v", ms)
			}
			return nil
		})
		t.Logf("%d voters after %s", len(b.Members), time.Since(began).Round(time.Millisecond))
	}
	b.awaitVoters("m1", "m2", "m3", "m4", "m5")
	b.awaitReady()
	time.Sleep(2 * time.Second)

	first := b.Members[0] // accepts mail, and can be the leader
	began := time.Now()
	b.cli("boundary", "remove", first.Name, "--reason", "test")
	others := &boundary{&loopback.Boundary{Options: b.Options, Members: b.Members[1:]}, t, b.ctx}
	others.awaitVoters("m2", "m3", "m4", "m5")
	t.Logf("%s removed after %s", first.Name, time.Since(began).Round(time.Millisecond))
	b.dropMember(first)

	dead := b.Members[3]
	b.kill(dead)
	b.eventually("the killed member is reported as down", func() error {
		for _, m := range b.members() {
			if m.Name == dead.Name && m.State == api.MemberDown {
				return nil
			}
		}
		return errNotYet
	})
	b.cli("boundary", "remove", dead.Name)
	b.awaitVoters("m2", "m3", "m4")
	// The member was down when it was removed, so it doesn't know. The others must
	// reject it.
	b.startMember(dead)
	time.Sleep(5 * time.Second)
	if err := dead.Ready(b.ctx); err == nil {
		t.Error("a removed member accepted mail")
	}
	b.dropMember(dead)
	b.awaitReady()
	time.Sleep(2 * time.Second)
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}

// The leader is drained under load. It must hand over leadership and its
// messages, and accept mail again afterwards.
func TestDrain(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(0, 6, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	time.Sleep(2 * time.Second)
	leader := b.leader()
	began := time.Now()
	b.cli("boundary", "drain", leader.Name, "--reason", "new disk")
	b.eventually("the member is drained", func() error {
		for _, m := range b.members() {
			if m.Name == leader.Name && m.State == api.MemberDrained && m.RemainingMessages == 0 {
				return nil
			}
		}
		return fmt.Errorf("%+v", b.members())
	})
	t.Logf("drained after %s", time.Since(began).Round(time.Millisecond))
	b.eventually("another member is the leader", func() error {
		if b.leader() == leader {
			return fmt.Errorf("%s is still the leader", leader.Name)
		}
		return nil
	})
	if err := leader.Ready(b.ctx); err == nil || !strings.Contains(err.Error(), "drain") {
		t.Errorf("a drained member is ready: %v", err)
	}
	time.Sleep(time.Second)
	b.cli("boundary", "undrain", leader.Name)
	b.awaitReady()
	time.Sleep(time.Second)
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}
