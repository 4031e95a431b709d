//go:build e2e

package e2e

import (
	"fmt"
	"net/smtp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm/tables"
	"mailraft/lab/internal/build"
)

const threeDays = 72 * time.Hour

// clocks is a cluster whose members have adjustable wall clocks.
type clocks struct {
	*boundary
	dir string
}

func newClocks(t *testing.T) *clocks {
	t.Helper()
	c := &clocks{dir: t.TempDir()}
	binary := filepath.Join(c.dir, "mailraft")
	if err := build.Mailraft(binary, build.Clock...); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		c.writeClock(t, i, 0)
	}
	c.boundary = startWithOptions(t, loopback.Options{Exe: binary, Params: slowTakeover,
		Wrap: func(i int) []string { return []string{"env", "MAILRAFT_TEST_CLOCK=" + c.file(i)} }})
	return c
}

func (c *clocks) file(i int) string { return filepath.Join(c.dir, fmt.Sprint(i)) }

func (c *clocks) writeClock(t *testing.T, i int, off time.Duration) {
	t.Helper()
	tmp := c.file(i) + ".new"
	if err := os.WriteFile(tmp, []byte(off.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(tmp, c.file(i)); err != nil {
		t.Fatal(err)
	}
}

// setClocks sets the three members' clock offsets, starting with the leader's,
// and waits until they all report the given health. The offsets are assigned by
// role, so it transfers leadership back to lead if necessary.
func (c *clocks) setClocks(lead *loopback.Member, clocks [3]time.Duration, health, reason string) {
	c.t.Helper()
	c.makeLeader(lead)
	i := slices.Index(c.Members, lead)
	for k, off := range clocks {
		c.writeClock(c.t, (i+k)%3, off)
	}
	for _, m := range c.Members {
		c.eventually(fmt.Sprintf("%s reports %s: %q", m.Name, health, reason), func() error {
			err := c.checkHealth(m, health, reason)
			if now, err := c.Leader(c.ctx); err == nil && now != lead {
				_, _ = c.CLI(c.ctx, "boundary", "transfer-leader", lead.Name)
			}
			return err
		})
	}
}

func (c *clocks) setAllClocks(off time.Duration) {
	c.t.Helper()
	for i := range c.Members {
		c.writeClock(c.t, i, off)
	}
}

// awaitHealth waits until every member reports the given health and reason.
func (b *boundary) awaitHealth(health, reason string) {
	b.t.Helper()
	for _, m := range b.Members {
		b.eventually(fmt.Sprintf("%s reports %s: %q", m.Name, health, reason), func() error { return b.checkHealth(m, health, reason) })
	}
}

func (b *boundary) checkHealth(m *loopback.Member, health, reason string) error {
	st, err := b.Status(b.ctx, m)
	if err == nil && (st.Health != health || !strings.Contains(strings.Join(st.Reasons, "; "), reason)) {
		err = fmt.Errorf("%s: %q", st.Health, st.Reasons)
	}
	return err
}

// countItems returns the number of items in a list.
func (b *boundary) countItems(args ...string) int {
	b.t.Helper()
	return len(strings.Fields(b.cli(append(args, "-o", "id")...)))
}

// timeAhead returns how far cluster time is ahead of real time.
func (b *boundary) timeAhead() time.Duration {
	b.t.Helper()
	st, err := b.Status(b.ctx, b.leader())
	if err != nil {
		b.t.Fatal(err)
	}
	return time.Until(st.Time.Std())
}

// checkDeferringNextHop checks the advice given when a next hop hasn't accepted
// any mail for 20 minutes. All clocks must already be three days ahead.
func (c *clocks) checkDeferringNextHop() {
	c.t.Helper()
	hop, m := "smtp://"+startDeferringServer(c.t), c.Members[0]
	c.cli("directory", "domain", "add", "partner.test", "--next-hop", hop)
	for i := range tables.MinStalledMessages {
		to := []string{fmt.Sprintf("user%d@partner.test", i)}
		c.eventually("a message is accepted", func() error {
			return smtp.SendMail(m.SMTP, nil, "anna@example.test", to, []byte("Subject: test\r\n\r\n"))
		})
	}
	c.eventually("the next hop has refused the messages", func() error {
		if n := c.countItems("message", "list", "--error-match", "4.2.0"); n < tables.MinStalledMessages {
			return fmt.Errorf("only %d so far", n)
		}
		return nil
	})

	c.setAllClocks(threeDays + 20*time.Minute)
	c.awaitAdvice(m, "The clocks have jumped ahead by ", "timedatectl")
	c.cli("boundary", "confirm-time")
	c.awaitAdvice(m, "No mail has been delivered to "+hop+" for 2", "mailraft queue list")
	c.cli("message", "delete", "--sender", "anna@example.test", "--confirm", "dev")
	c.awaitAdvice(m, "Mail is flowing.", "")
}

// TestWrongClocks skews the wall clocks of individual members, and of all of
// them. The cluster must only follow a majority, never expire anything early,
// and keep delivering mail.
func TestWrongClocks(t *testing.T) {
	t.Parallel()
	c := newClocks(t)
	delivered := c.newSender(20, 6, 0)
	delivered.Run(c.ctx)
	c.audit(delivered.Ledger)
	lead := c.leader()
	i := slices.Index(c.Members, lead)
	c.setClocks(lead, [3]time.Duration{0, threeDays, 0}, "degraded", "clock differs by 3d")
	c.awaitAdvice(lead, "The clock on "+c.Members[(i+1)%3].Name+" is off by 3d. Mail is still flowing because the other clocks agree.", "timedatectl")
	c.cli("queue", "suspend", "db/DB1", "--reason", "test with wrong clocks")
	waiting := c.newSender(30, 6, 0)
	waiting.Count = 10

	for _, step := range []struct {
		clocks         [3]time.Duration // of the leader and the others
		health, reason string
	}{
		{[3]time.Duration{0, threeDays, 0}, "degraded", "clock differs by 3d"},
		{[3]time.Duration{0, threeDays, -threeDays}, "critical", "clock is out of sync with a majority"},
		{[3]time.Duration{}, "degraded", "queues are suspended"},                                // without this step, the next one would start with two equal clocks
		{[3]time.Duration{threeDays, 0, 0}, "critical", "clock is out of sync with a majority"}, // the leader's clock jumps
		{[3]time.Duration{}, "degraded", "queues are suspended"},
		{[3]time.Duration{threeDays, threeDays, threeDays}, "degraded", "the clocks have jumped ahead"},
		{[3]time.Duration{}, "degraded", "queues are suspended"},
	} {
		c.setClocks(lead, step.clocks, step.health, step.reason)
		waiting.Run(c.ctx)
		if off := c.timeAhead().Abs(); off > 10*time.Second {
			t.Fatalf("clocks %+v: time is off by %s", step, off)
		}
	}
	if n := c.countItems("message", "list", "--state", "delivered"); n != 20 {
		t.Errorf("%d of 20 deliveries are held", n)
	}

	c.eventually("the jump is forgotten", func() error {
		st, err := c.Status(c.ctx, lead)
		if err == nil && st.Boundary.FollowJumpAt != 0 {
			err = fmt.Errorf("the cluster is still due to follow the jump at %s", st.Boundary.FollowJumpAt)
		}
		return err
	})

	// All members restart with clocks three days ahead. The queued messages are past their
	// expiry, but must still be delivered.
	for _, m := range c.Members {
		c.kill(m)
	}
	c.setAllClocks(threeDays)
	for _, m := range c.Members {
		c.startMember(m)
	}
	c.awaitReady()
	c.awaitHealth("degraded", "the clocks have jumped ahead")
	c.cli("queue", "resume", "db/DB1") // mail must flow while the step isn't adopted
	c.audit(waiting.Ledger)
	c.cli("queue", "suspend", "db/DB1", "--reason", "test with wrong clocks")
	waiting.Run(c.ctx)
	c.cli("boundary", "confirm-time")
	c.eventually("the cluster follows the clocks", func() error {
		if off := c.timeAhead(); off < threeDays-time.Minute {
			return fmt.Errorf("%s ahead", off)
		}
		return nil
	})
	if n := c.countItems("message", "list", "--state", "active"); n != 10 {
		t.Errorf("%d of 10 messages are queued", n)
	}
	c.awaitHealth("degraded", "queued mail expired")
	c.awaitAdvice(c.Members[0], "Queue db/DB1 has been suspended for 3d", "mailraft queue resume db/DB1")
	c.cli("queue", "resume", "db/DB1")
	c.audit(waiting.Ledger)
	c.checkDeferringNextHop()
	if out := c.cli("status"); !strings.Contains(out, "expiry is paused until") {
		t.Errorf("status doesn't mention the pause:\n%s", out)
	}
	if n := c.countItems("message", "list", "--state", "delivered", "--limit", "1000"); n != 100 {
		t.Errorf("%d of 100 deliveries are held after the step", n)
	}

	// Correct the clocks. Cluster time must not go backward.
	c.setAllClocks(0)
	c.awaitHealth("degraded", "ahead because the clocks were set back")
	last := c.newSender(10, 6, 0)
	last.Run(c.ctx)
	c.audit(last.Ledger)
	// The step may also have caused delay warnings, which fail for lack of a route.
	if n := c.countItems("message", "list", "--state", "failed,expired", "--sender", "sender@example.org"); n != 0 {
		t.Errorf("%d messages failed or expired", n)
	}
	c.checkSameState()
}
