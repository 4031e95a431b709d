//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/smtp"
	"net/textproto"
	"net/url"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// editConfig edits a member's configuration file and restarts it.
func (b *boundary) editConfig(m *loopback.Member, old, new string) {
	b.t.Helper()
	m.Stop()
	text, err := os.ReadFile(m.Config)
	if err != nil {
		b.t.Fatal(err)
	}
	if !strings.Contains(string(text), old) {
		b.t.Fatalf("%s has no %q:\n%s", m.Config, old, text)
	}
	if err := os.WriteFile(m.Config, []byte(strings.Replace(string(text), old, new, 1)), 0o600); err != nil {
		b.t.Fatal(err)
	}
	b.startMember(m)
}

// submit sends one message to m and returns the reply code. The recipient
// identifies the message in listings.
func (b *boundary) submit(m *loopback.Member, recipient string) int {
	b.t.Helper()
	err := smtp.SendMail(m.SMTP, nil, "sender@example.org", []string{recipient + "@example.test"},
		fmt.Appendf(nil, "Subject: hello\r\nMessage-ID: <%s@example.org>\r\n\r\nbody\r\n", recipient))
	var reply *textproto.Error
	switch {
	case err == nil:
		return 250
	case errors.As(err, &reply):
		return reply.Code
	}
	b.t.Fatal(err)
	return 0
}

// checkParameter returns nil if a parameter has the given value on a member.
func (b *boundary) checkParameter(m *loopback.Member, name, value string) error {
	c := api.NewClient(m.Socket)
	defer c.Close()
	var l api.List[api.Parameter]
	err := c.Get(b.ctx, "/v1/parameters", url.Values{"name": {name}}, &l)
	if err == nil && (len(l.Items) != 1 || l.Items[0].Value != value) {
		err = fmt.Errorf("%+v", l.Items)
	}
	return err
}

// listMessages returns the messages that match a filter.
func (b *boundary) listMessages(filter ...string) []api.Message {
	b.t.Helper()
	var l api.List[api.Message]
	if err := json.Unmarshal([]byte(b.cli(append([]string{"message", "list", "-o", "json"}, filter...)...)), &l); err != nil {
		b.t.Fatal(err)
	}
	return l.Items
}

// shadowOf returns the shadow server for the message sent to recipient.
func (b *boundary) shadowOf(recipient string) string {
	b.t.Helper()
	l := b.listMessages("--recipient", recipient+"@example.test")
	if len(l) != 1 {
		b.t.Fatalf("%d messages for %s", len(l), recipient)
	}
	return l[0].Shadow
}

// Two members share a site and the third is at another. The test checks which
// shadow server each shadow-message-preference value selects, first with both
// sites up and then with the remote site unresponsive.
func TestSites(t *testing.T) {
	t.Parallel()
	sites := []string{"north", "north", "south"}
	b := startWithOptions(t, loopback.Options{
		Params:     map[string]string{"shadow-resubmit-time-span": "30s"}, // the silent site must not be declared down during the test
		EditConfig: func(i int, text string) string { return fmt.Sprintf("site = %q\n", sites[i]) + text }})
	b.cli("queue", "suspend", "db/DB1")
	m1, m2, m3 := b.Members[0], b.Members[1], b.Members[2]
	if b.leader() == m3 {
		b.makeLeader(m1)
	}
	n, asked := 0, b.Members
	expect := func(what string, m *loopback.Member, code int, shadow string) {
		t.Helper()
		b.eventually(what, func() error {
			n++
			name, began := fmt.Sprint("u", n), time.Now()
			got := b.submit(m, name)
			t.Logf("%s, by %s: %d after %s", what, m.Name, got, time.Since(began).Round(time.Millisecond))
			if got == 421 || got == 451 && code == 250 {
				return errNotYet // on a busy machine, a member can lose its lease for a moment, or wait too long for a disk
			}
			if got != code {
				t.Errorf("%s: %s replied %d, want %d", what, m.Name, got, code)
			}
			if got != 250 {
				return nil
			}
			at := b.shadowOf(name)
			if at != shadow && strings.HasPrefix(what, "prefer-") {
				return errNotYet // for the same reason, another member may be the shadow server
			}
			if at != shadow {
				t.Errorf("%s: the shadow server for %s is %q, want %s", what, m.Name, at, shadow)
			}
			return nil
		})
	}
	prefer := func(value string) {
		t.Helper()
		b.cli("config", "set", "shadow-message-preference="+value)
		for _, m := range asked {
			b.eventually(m.Name+" has the new preference", func() error { return b.checkParameter(m, "shadow-message-preference", value) })
		}
	}
	expect("prefer-remote", m1, 250, "m3")
	expect("prefer-remote", m2, 250, "m3")
	prefer("local-only")
	expect("local-only", m1, 250, "m2")
	expect("local-only", m2, 250, "m1")
	expect("local-only, no other member at this site", m3, 451, "")
	prefer("remote-only")
	expect("remote-only", m1, 250, "m3")

	if err := m3.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	asked = b.Members[:2]
	expect("remote-only, the other site does not answer", m1, 451, "")
	prefer("prefer-remote")
	expect("prefer-remote, the other site does not answer", m1, 250, "m2")
	prefer("local-only")
	expect("local-only, the other site does not answer", m1, 250, "m2")
	if err := m3.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	b.eventually("the member that is alone at its site is not ready", func() error {
		if err := m3.Ready(b.ctx); err == nil || !strings.Contains(err.Error(), "no other member can store its messages") {
			return fmt.Errorf("ready: %v", err)
		}
		return nil
	})
	prefer("prefer-remote")
	b.awaitReady()
	b.editConfig(m3, "south", "north") // now all members are at the same site
	b.eventually("m3 reports its new site", func() error {
		m, err := b.findMember("m3")
		if err == nil && m.Site != "north" {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
	if out, err := b.CLI(b.ctx, "config", "set", "shadow-message-preference=remote-only"); err == nil || !strings.Contains(err.Error(), "all 3 members are at the same site") {
		t.Errorf("remote-only with one site: %v\n%s", err, out)
	}
	b.awaitReady()
	b.cli("queue", "resume", "db/DB1")
	b.eventually("all messages are delivered", func() error {
		if n := b.countItems("message", "list"); n > 0 {
			return fmt.Errorf("%d are still queued", n)
		}
		return nil
	})
	b.checkSameState()
}

// awaitIncomplete waits until the numbers of active messages with no shadow
// server and with too few copies equal the given counts.
func (b *boundary) awaitIncomplete(noShadow, fewer int) {
	b.t.Helper()
	b.eventually(fmt.Sprintf("%d messages without shadow, %d with fewer copies", noShadow, fewer), func() error {
		got := [2]int{len(b.listMessages("--state", "without-shadow")), len(b.listMessages("--state", "under-replicated"))}
		if got != [2]int{noShadow, fewer} {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
}

// Mail is accepted with too few copies, first because members are out of space
// and then because redundancy is disabled. These messages must be reported, and
// replicated as soon as possible. Finally, the member that accepted them is
// lost.
func TestFewerCopies(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	b.cli("queue", "suspend", "db/DB1")
	first, others := b.Members[0], b.Members[1:]
	s := b.newSender(10, 2, 0)
	s.Targets = []string{first.SMTP}
	s.Run(b.ctx)
	b.awaitIncomplete(0, 0)

	const space, noSpace = `space-min = "256MiB"`, `space-min = "1048576GiB"`
	for _, m := range others {
		b.editConfig(m, space, noSpace)
	}
	b.eventually("the other members are up without space", func() error {
		for _, m := range others {
			st, err := b.Status(b.ctx, m)
			if err != nil || st.Boundary.VotersUp < 3 || st.Member.LeaseLeft == 0 {
				return fmt.Errorf("%v %d %v", err, st.Boundary.VotersUp, st.Member.LeaseLeft)
			}
		}
		return nil
	})
	if code := b.submit(first, "refused"); code != 451 && code != 452 { // 452 once it has heard that they are full
		t.Errorf("with space on one member only: reply %d, want 451 or 452", code)
	}
	b.cli("config", "set", "reject-message-on-shadow-failure=false")
	b.eventually("mail is accepted with one copy", func() error {
		if code := b.submit(first, "alone"); code != 250 {
			return fmt.Errorf("%d", code)
		}
		return nil
	})
	s.Run(b.ctx)
	b.awaitIncomplete(11, 11)
	b.awaitHealth("degraded", "11 messages may be on too few members")
	b.cli("config", "set", "reject-message-on-shadow-failure=true")
	for _, m := range others {
		b.editConfig(m, noSpace, space)
	}
	b.awaitReady()
	b.awaitIncomplete(0, 0)

	b.cli("config", "set", "shadow-redundancy-enabled=false")
	b.awaitHealth("degraded", "UNPROTECTED")
	s.Run(b.ctx)
	if n := len(b.listMessages("--state", "without-shadow")); n != 10 {
		t.Errorf("without redundancy: %d messages have no shadow server, want 10", n)
	}
	b.cli("config", "set", "shadow-redundancy-enabled=true")
	b.awaitIncomplete(0, 0)
	b.awaitHealth("degraded", "queues are suspended")

	b.kill(first)
	b.cli("queue", "resume", "db/DB1")
	b.audit(s.Ledger)
	b.awaitMessage("alone")
	b.startMember(first)
	b.awaitReady()
	b.awaitHealth("healthy", "")
	b.checkSameState()
}
