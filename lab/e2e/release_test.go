//go:build e2e

package e2e

import (
	"fmt"
	"net/smtp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/internal/program"
	"mailraft/lab/internal/build"
)

// TestLastRelease runs this version together with the real previous one, which
// has an older log entry format.
func TestLastRelease(t *testing.T) {
	t.Parallel()
	old := buildLastRelease(t)
	t.Run("upgrade", func(t *testing.T) {
		t.Parallel()
		upgradeUnderMail(t, old)
	})
	t.Run("new cluster", func(t *testing.T) {
		t.Parallel()
		checkNewClusterExcludes(t, old)
	})
}

// buildLastRelease compiles the previous release and returns the binary's path.
func buildLastRelease(t *testing.T) string {
	t.Helper()
	source := build.CheckOutLastRelease(t)
	path := filepath.Join(source, "mailraft")
	cmd := exec.CommandContext(t.Context(), "go", "-C", source, "build", "-buildvcs=false", "-o", path, "./cmd/mailraft")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return path
}

// upgradeUnderMail upgrades a cluster, rolls it back, upgrades it again and
// switches its format. Mail flows throughout, and each step also leaves deferred
// and held messages for the later ones to carry along.
func upgradeUnderMail(t *testing.T, old string) {
	b := startWithOptions(t, loopback.Options{Exe: old, Params: slowTakeover})
	busy := b.addBlockedRoute("busy.test", "451 4.3.2 try again later")
	limited := b.addBlockedRoute("limited.test", "550 5.4.5 daily sending limit exceeded", "--retry-rejected")
	routes := []*blockedRoute{busy, limited}

	s := b.newSender(0, 2, 100*time.Millisecond)
	stop := b.sendInBackground(s)
	b.awaitMailbox("user0", 1) // the old version has put mail in the Safety Net

	// Each member leads in turn, so both versions apply each other's entries.
	exercise := func(m *loopback.Member) {
		b.makeLeader(m)
		for _, r := range routes {
			r.send(m)
		}
		b.awaitMailbox("user0", b.countMailbox("user0")+1)
		b.checkSameState()
	}
	installOnAll := func(path string) {
		for _, m := range b.Members {
			b.restartWith(m, path)
			exercise(m)
		}
		b.Exe = path
	}
	exercise(b.Members[0])

	installOnAll(exe)
	b.awaitUpgradeHint(true)

	// A replacement replays the old version's log from the start, and must be
	// able to roll back like the others.
	replaced := b.Members[1]
	replaced.Stop()
	if err := b.Replace(b.ctx, replaced); err != nil {
		t.Fatal(err)
	}
	b.awaitVoters("m1", "m2", "m3")
	b.checkSameState()

	installOnAll(old)
	b.awaitUpgradeHint(false)
	installOnAll(exe)
	b.awaitUpgradeHint(true)

	b.finishUpgrade()
	b.eventually("the format has changed", func() error {
		// The command only reschedules the switch, which is up to the leader.
		if st, err := b.Status(b.ctx, b.Members[0]); err != nil || st.Boundary.NextFormatAt != 0 {
			return fmt.Errorf("still scheduled for %v (error: %v)", st.Boundary.NextFormatAt, err)
		}
		return nil
	})
	exercise(b.Members[1])
	b.checkRefusesToStart(b.Members[0], old)
	b.restartWith(b.Members[0], exe)

	stop()
	for _, r := range routes {
		r.unblock()
	}
	b.awaitEmptyQueue()
	b.audit(s.Ledger)
	b.checkResubmitsAll(s.Ledger)
	b.checkSameState()
}

// checkResubmitsAll deletes the mailboxes and restores them from the Safety Net.
func (b *boundary) checkResubmitsAll(l *ledger.Ledger) {
	b.t.Helper()
	b.deleteMailboxes()
	b.cli("resubmit", "add", "--database", "DB1", "--start", "1h")
	b.awaitRequests()
	b.audit(l)
}

// A blockedRoute is a relay domain whose smart host doesn't accept mail yet.
type blockedRoute struct {
	b          *boundary
	host       *sink
	domain     string
	rejection  string
	recipients []string // one for each acknowledged message
}

// addBlockedRoute routes domain to a smart host that replies with rejection.
// flags are the next hop's settings.
func (b *boundary) addBlockedRoute(domain, rejection string, flags ...string) *blockedRoute {
	b.t.Helper()
	r := &blockedRoute{b: b, host: startSink(b.t), domain: domain, rejection: rejection}
	r.host.rejection.Store(&rejection)
	b.cli(append([]string{"directory", "next-hop", "add", "smtp://" + r.host.addr}, flags...)...)
	b.cli("directory", "domain", "add", domain, "--next-hop", "smtp://"+r.host.addr)
	return r
}

// send submits a message to m, and checks that the earlier ones are still
// queued. For the first, it waits until the rejection has been recorded. Later
// ones may not be tried for a while, since the smart host keeps failing.
func (r *blockedRoute) send(m *loopback.Member) {
	r.b.t.Helper()
	to := fmt.Sprintf("to%d@%s", len(r.recipients), r.domain)
	r.b.eventually(m.Name+" accepts mail for "+to, func() error {
		return smtp.SendMail(m.SMTP, nil, "sender@example.test", []string{to}, []byte("Subject: for "+to+"\r\n\r\nbody\r\n"))
	})
	r.recipients = append(r.recipients, to)

	r.b.eventually("the mail for "+r.domain+" is queued", func() error {
		lastErrors := map[string]string{}
		for _, queued := range r.b.listMessages() {
			lastErrors[queued.FirstRecipient] = queued.LastError
		}
		for _, to := range r.recipients {
			if _, isQueued := lastErrors[to]; !isQueued {
				return fmt.Errorf("no message for %s", to)
			}
		}
		if got := lastErrors[r.recipients[0]]; !strings.Contains(got, r.rejection) {
			return fmt.Errorf("the last error is %q, want %q", got, r.rejection)
		}
		return nil
	})
}

// unblock makes the smart host accept mail, and waits until it has every message.
func (r *blockedRoute) unblock() {
	r.b.t.Helper()
	r.host.rejection.Store(nil)
	r.b.eventually("the mail for "+r.domain+" is relayed", func() error {
		for _, to := range r.recipients {
			isForRecipient := func(text string) bool { return strings.Contains(text, "Subject: for "+to) }
			if !slices.ContainsFunc(r.host.messages(), isForRecipient) {
				_, err := r.b.CLI(r.b.ctx, "queue", "retry", "relay/smtp://"+r.host.addr)
				return fmt.Errorf("no message for %s (retry: %v)", to, err)
			}
		}
		return nil
	})
}

// checkNewClusterExcludes checks that a new cluster starts in the newest format,
// and that the old version can't become one of its members in any way.
func checkNewClusterExcludes(t *testing.T, old string) {
	b := startWithOptions(t, loopback.Options{Members: 1})
	token := b.cli("boundary", "token", "-o", "id")
	b.Exe = old
	b.checkTokenRejected("the old version joins", "m2", token, "too old for the cluster")
	b.Exe = exe

	// These directories have no state yet that would reveal the format.
	for name, command := range map[string][]string{
		"joined":  {"boundary", "join", "--token", "-", b.clusterAddr(b.Members[0])},
		"founded": {"boundary", "init", "--name", "other"},
	} {
		if err := b.CreateMember(loopback.Placement{Name: name}); err != nil {
			t.Fatal(err)
		}
		m := b.Members[len(b.Members)-1]
		if _, err := program.Run(b.ctx, token, slices.Concat([]string{exe}, command, []string{"--config", m.Config})...); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		b.checkRefusesToStart(m, old)
	}
	b.checkRefusesToStart(b.Members[0], old)
}
