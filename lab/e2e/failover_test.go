//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// readJSON runs a command and decodes its JSON output.
func (b *boundary) readJSON(into any, args ...string) error {
	out, err := b.CLI(b.ctx, append(args, "-o", "json")...)
	if err == nil {
		err = json.Unmarshal([]byte(out), into)
	}
	return err
}

// awaitActiveCopy waits until the named copy of a database is active.
func (b *boundary) awaitActiveCopy(database, to string) {
	b.t.Helper()
	began := time.Now()
	b.eventually(database+": the active copy is "+to, func() error {
		var d api.One[api.Database]
		err := b.readJSON(&d, "database", "show", database)
		if err == nil && d.Item.Active != to {
			err = fmt.Errorf("%+v", d.Item)
		}
		return err
	})
	b.t.Logf("%s moved to copy %s after %s", database, to, time.Since(began).Round(time.Millisecond))
}

// awaitHealthyCopy waits until the cluster reports a copy as healthy.
func (b *boundary) awaitHealthyCopy(database, name string) {
	b.t.Helper()
	b.eventually(fmt.Sprintf("copy %s of %s is healthy", name, database), func() error {
		var d api.One[api.Database]
		if err := b.readJSON(&d, "database", "show", database); err != nil {
			return err
		}
		for _, c := range d.Item.Copies {
			if c.Name == name && c.Health != nil && c.Health.Healthy {
				return nil
			}
		}
		return fmt.Errorf("%+v", d.Item)
	})
}

// resubmitRequests returns all resubmit requests, including finished ones.
func (b *boundary) resubmitRequests() ([]api.Request, error) {
	var l api.List[api.Request]
	err := b.readJSON(&l, "resubmit", "list", "--all")
	return l.Items, err
}

// awaitRequests waits for all resubmit requests to finish and returns them. A
// request may only be canceled if a later activation superseded it.
func (b *boundary) awaitRequests() []api.Request {
	b.t.Helper()
	var all []api.Request
	b.eventually("all requests have finished", func() (err error) {
		if all, err = b.resubmitRequests(); err != nil {
			return err
		}
		if len(all) == 0 {
			return errNotYet
		}
		for _, r := range all {
			if r.Ended == 0 {
				return fmt.Errorf("%+v", r)
			}
		}
		return nil
	})
	for _, r := range all {
		b.t.Logf("request %s of activation %d on behalf of %q: %s, matched %d, sent %d, delivered %d (%d duplicates), skipped %v, served by %v, from %s to %s",
			r.ID, r.Activation, r.OnBehalfOf, r.State, r.Matched, r.Sent, r.Delivered, r.Duplicates, r.Skipped, r.ServedBy, r.Start, r.End)
		if r.State != "completed" && !(r.State == "cancelled" && strings.Contains(r.StateReason, "taken over")) {
			b.t.Errorf("request %s ended as %s: %+v", r.ID, r.State, r)
		}
	}
	return all
}

func (b *boundary) awaitEmptyQueue() {
	b.t.Helper()
	b.eventually("nothing is queued", func() error {
		var l api.List[api.Message]
		err := b.readJSON(&l, "message", "list")
		if err == nil && len(l.Items) > 0 {
			err = errNotYet
		}
		return err
	})
}

// mailboxes is the number of mailboxes a sender uses. At most one message per
// mailbox can be delivered but not yet recorded. If the delivering process dies
// at that point, the message is delivered twice.
const mailboxes = 7

// During a resubmit request, the leader is killed, a member loses its disk, and
// the next leader is partitioned. Each message must still be resubmitted
// exactly once.
func TestResubmitDuringFailures(t *testing.T) {
	t.Parallel()
	if !runInNamespace(t) {
		return
	}
	h := newHosts(t, 3)
	b := startWithOptions(t, loopback.Options{
		Host: hostAddr,
		Wrap: func(i int) []string { return []string{"ip", "netns", "exec", fmt.Sprintf("h%d", i)} },
		Params: map[string]string{"resubmit-rate": "12/s", "unresponsive-primary-timeout": "3s",
			"failover-after": "1m"}, // prevents an automatic failover
	})
	const count = 800 // at this rate, the request outlasts the failures
	s := b.newSender(count, 6, 0)
	s.Size = func(n int) int { return 500 + n%2000 }
	s.Run(b.ctx)
	b.audit(s.Ledger)
	b.awaitEmptyQueue()
	other := filepath.Join(b.mailDir(), "DB1", "b")
	b.cli("database", "copy", "add", "DB1", "b=maildir:"+other)
	id := b.cli("database", "activate", "DB1", "--copy", "b", "--reason", "test", "-o", "id")

	sent := func(n int) {
		t.Helper()
		b.eventually(fmt.Sprintf("%d messages are resubmitted", n), func() error {
			all, err := b.resubmitRequests()
			if err != nil {
				return err
			}
			total, open := 0, false
			for _, r := range all {
				total += r.Sent
				open = open || r.ID == id && !r.Scanned
			}
			if total < n {
				return fmt.Errorf("%d", total)
			}
			if !open {
				t.Errorf("the request ended after %d messages, before the failure was injected", total)
			}
			return nil
		})
	}
	sent(60)
	killed := b.leader()
	b.kill(killed)
	sent(150)
	b.startMember(killed)
	b.awaitReady()
	var wiped *loopback.Member
	for _, m := range b.Members {
		if m != killed && m != b.leader() {
			wiped = m
		}
	}
	if err := b.Replace(b.ctx, wiped); err != nil {
		t.Fatal(err)
	}
	sent(250)
	b.awaitVoters("m1", "m2", "m3")
	b.isolateLeader(h)
	b.awaitReady()
	b.cli("config", "set", "resubmit-rate=600/s")

	total, duplicates := 0, 0
	for _, r := range b.awaitRequests() {
		total += r.Sent
		duplicates += r.Duplicates
	}
	if total != count {
		t.Errorf("%d messages were resubmitted, want %d", total, count)
	}
	t.Logf("leader %s killed, %s wiped: %d of %d resubmitted messages had already been delivered", killed.Name, wiped.Name, duplicates, count)
	if a := b.auditIn(s.Ledger, other); a.Duplicates > 2*mailboxes {
		t.Errorf("got %d duplicates, more than killing two members can explain", a.Duplicates)
	}
	b.checkSameState()
}

// isolateLeader partitions the leader until another member is elected.
func (b *boundary) isolateLeader(h *hosts) {
	b.t.Helper()
	lead := b.leader()
	cut := slices.Index(b.Members, lead)
	each := func(f func(i, k int)) {
		for i := range b.Members {
			if i != cut {
				f(cut, i)
				f(i, cut)
			}
		}
	}
	each(h.cut)
	b.eventually("another member is the leader", func() error {
		for _, m := range b.Members {
			if m == lead {
				continue
			}
			if st, err := b.Status(b.ctx, m); err == nil && st.Member.Role == api.RaftLeader {
				return nil
			}
		}
		return errNotYet
	})
	each(h.heal)
}

// A database fails over and back under load. The first copy must end up with
// all the mail, including what arrived while it was unavailable.
func TestFailoverAndBack(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, map[string]string{"failover-after": "10s", "replication-slack": "1s"})
	first, second := filepath.Join(b.mailDir(), "DB1", "a"), filepath.Join(b.mailDir(), "DB1", "b")
	if err := os.MkdirAll(second, 0o755); err != nil {
		t.Fatal(err)
	}
	b.cli("database", "copy", "add", "DB1", "b=maildir:"+second)
	s := b.newSender(0, 3, 30*time.Millisecond)
	s.Size = func(n int) int { return 500 + n%2000 }
	stop := b.sendInBackground(s)
	b.awaitHealthyCopy("DB1", "a")
	b.awaitHealthyCopy("DB1", "b")
	move := func(from, dir, to string) {
		t.Helper()
		time.Sleep(time.Second) // run under load
		if err := os.Rename(dir, dir+"-away"); err != nil {
			t.Fatal(err)
		}
		b.awaitActiveCopy("DB1", to)
		time.Sleep(time.Second) // run under load on the other copy
		if err := os.Rename(dir+"-away", dir); err != nil {
			t.Fatal(err)
		}
		b.awaitHealthyCopy("DB1", from)
	}
	move("a", first, "b")
	move("b", second, "a")
	stop()
	b.awaitEmptyQueue()
	all := b.awaitRequests()
	if len(all) != 2 {
		t.Errorf("%d requests, want one for each failover", len(all))
	}
	if a := b.auditIn(s.Ledger, first); a.Duplicates > mailboxes {
		t.Errorf("got %d duplicates, more than the failover can explain", a.Duplicates)
	}
	b.checkSameState()
	b.checkLostDatabases(first, second)
}

// checkLostDatabases checks the advice given when none of DB1's copies is
// usable, and when DB2's only server hangs.
func (b *boundary) checkLostDatabases(copies ...string) {
	b.t.Helper()
	for _, dir := range copies {
		if err := os.Rename(dir, dir+"-away"); err != nil {
			b.t.Fatal(err)
		}
	}
	m := b.Members[0]
	b.awaitAdvice(m, "DB1 is not receiving mail because none of its copies is responding: a on "+copies[0]+" and b on "+copies[1]+".", "df -h "+copies[0])
	for _, dir := range copies {
		if err := os.Rename(dir+"-away", dir); err != nil {
			b.t.Fatal(err)
		}
	}
	b.awaitAdvice(m, "Mail is flowing.", "")

	l, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never responds
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { l.Close() })
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+l.Addr().String())
	b.awaitAdvice(m, "DB2 is not receiving mail because its only server, 127.0.0.1, is not responding.", "systemctl restart dovecot")
	go serveConnections(l, "250 2.1.5 ok")
	b.awaitAdvice(m, "Mail is flowing.", "")
}
