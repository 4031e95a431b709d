//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
	"mailraft/member/config"
)

// awaitRedundancy waits until every active message has a primary server, a
// shadow server and enough copies, not counting the lost member. It returns the
// time elapsed since the given time.
func (b *boundary) awaitRedundancy(without *loopback.Member, since time.Time) time.Duration {
	b.t.Helper()
	b.eventually("every message has its copies again", func() error {
		if n := b.countItems("message", "list", "--member", without.Name, "--state", "active"); n > 0 {
			return fmt.Errorf("%d messages still depend on %s", n, without.Name)
		}
		if n := b.countItems("message", "list", "--state", "without-shadow,under-replicated,waiting-for-content"); n > 0 {
			return fmt.Errorf("%d messages are missing a server or a copy", n)
		}
		return nil
	})
	return time.Since(since).Round(100 * time.Millisecond)
}

// awaitContent waits until m has all message content, and returns the time
// elapsed since the given time.
func (b *boundary) awaitContent(m *loopback.Member, since time.Time) time.Duration {
	b.t.Helper()
	b.eventually(m.Name+" has all content", func() error {
		st, err := b.Status(b.ctx, m)
		if err == nil && (st.Member.Refill.IsPending() || st.Member.Lag > 0) {
			err = fmt.Errorf("content of %d messages is missing, %d log entries behind", st.Member.Refill.Missing, st.Member.Lag)
		}
		return err
	})
	return time.Since(since).Round(100 * time.Millisecond)
}

// The leader is killed and then loses its disk while 2,000 messages are queued.
// The test measures how long it takes for every message to be redundant again,
// and for every member to have all the content.
func TestRedundancyRestored(t *testing.T) {
	b := startBoundary(t, nil)
	b.cli("queue", "suspend", "db/DB1")
	s := b.newSender(2000, 16, 0)
	s.Size = func(n int) int { return 500 + n%20_000 }
	s.Run(b.ctx)

	lost := b.leader()
	mine := b.countItems("message", "list", "--member", lost.Name, "--state", "active")
	killed := time.Now()
	b.kill(lost)
	t.Logf("2,000 messages were queued, %d of them on the leader; all were redundant again %s after it was killed",
		mine, b.awaitRedundancy(lost, killed))

	wiped := time.Now()
	if err := b.Replace(b.ctx, lost); err != nil {
		t.Fatal(err)
	}
	b.awaitVoters("m1", "m2", "m3")
	voter := time.Since(wiped).Round(100 * time.Millisecond)
	t.Logf("the wiped member was a voter with all queued mail after %s, and had all content after %s", voter, b.awaitContent(lost, wiped))

	// Lose another member, to prove that the replaced member has the content.
	b.kill(b.Members[0])
	b.cli("queue", "resume", "db/DB1")
	b.audit(s.Ledger)
}

// findMember looks up a member by name in the cluster's member list.
func (b *boundary) findMember(name string) (api.MemberInfo, error) {
	b.t.Helper()
	for _, m := range b.members() {
		if m.Name == name {
			return m, nil
		}
	}
	return api.MemberInfo{}, fmt.Errorf("there is no member %s", name)
}

// Two members change address: a voter, and a new member that joined with an
// unreachable address.
func TestMoveMember(t *testing.T) {
	t.Parallel()
	const nowhere = "127.0.0.1:1"
	b := startWithOptions(t, loopback.Options{EditConfig: func(i int, text string) string {
		if i == 3 {
			text = strings.Replace(text, "\n\n[http]", fmt.Sprintf("\nadvertise = %q\n\n[http]", nowhere), 1)
		}
		return text
	}})
	s := b.newSender(0, 4, 20*time.Millisecond)
	stop := b.sendInBackground(s)

	moved, err := b.findMember("m2")
	if err != nil {
		t.Fatal(err)
	}
	to, err := fixedport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	b.editConfig(b.Members[1], moved.Address, to)
	b.eventually("the voter is up at its new address", func() error {
		m, err := b.findMember("m2")
		if err == nil && (m.Address != to || m.State != api.MemberUp || m.Role == api.RoleNonVoter) {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
	b.awaitReady()

	learner, err := b.addMember(1)
	if err != nil {
		t.Fatal(err)
	}
	b.eventually("the new member is a non-voter with an unreachable address", func() error {
		m, err := b.findMember(learner.Name)
		if err == nil && (m.Role != api.RoleNonVoter || m.Address != nowhere) {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
	b.editConfig(learner, fmt.Sprintf("advertise = %q\n", nowhere), "")
	c, err := config.Load(learner.Config)
	if err != nil {
		t.Fatal(err)
	}
	b.eventually("the others learn the right address", func() error {
		_, err := b.CLI(b.ctx, "boundary", "set", learner.Name, "--address", c.Cluster.Listen)
		return err
	})
	b.awaitVoters("m1", "m2", "m3", "m4")
	b.awaitReady()
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}
