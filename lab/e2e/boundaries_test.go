//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/postfix"
)

// One front end serves two boundaries with their own databases. Postfix sends one
// message to recipients in both, and to a domain that both boundaries share. Each
// recipient must get it once, from the boundary with the mailbox.
func TestTwoBoundaries(t *testing.T) {
	t.Parallel()
	west := startWithOptions(t, loopback.Options{Members: 1, Domain: "west.test"})
	east := startWithOptions(t, loopback.Options{Members: 1, Domain: "east.test"})
	for _, b := range []*boundary{west, east} {
		b.cli("directory", "domain", "add", "both.test", "--database", "DB1")
		b.cli("directory", "mailbox", "add", strings.TrimSuffix(b.Domain, ".test")+"@both.test", "--database", "DB1")
	}
	f := startFrontEnd(t, "fe1", "[[boundary]]\nname = \"west\"\n[[boundary]]\nname = \"east\"\n", west, east)
	for to, want := range map[string]string{
		"ann@east.test":  "ann@east.test goes to boundary east",
		"west@both.test": "west@both.test goes to boundary west",
		"east@both.test": "east@both.test goes to boundary east",
		"none@both.test": "none@both.test is rejected: (550 5.1.1",
		"ann@far.test":   "ann@far.test is rejected: (550 5.7.1",
	} {
		if got := runCommand(t, exe, "frontend", "route", "--socket", f.Socket, to); !strings.HasPrefix(got, want) {
			t.Errorf("route: %s", got)
		}
	}

	p := startRelay(t, west, f.SMTP)
	host, port, err := net.SplitHostPort(p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	runCommand(t, "swaks", "--server", host, "--port", port, "--from", "sender@far.test", "--body", "for both",
		"--to", "ann@west.test,ann@east.test,bob@west.test,bob@east.test,west@both.test,east@both.test")
	for _, c := range []struct {
		at   *boundary
		all  []string
		name string
	}{{west, []string{"ann@west.test", "bob@west.test", "west@both.test"}, "west"}, {east, []string{"ann@east.test", "bob@east.test", "east@both.test"}, "east"}} {
		c.at.eventually("all recipients have the message at "+c.name, func() error {
			files, err := c.at.findMail("")
			if err == nil && len(files) != len(c.all) {
				err = fmt.Errorf("%w: %q", errNotYet, files)
			}
			return err
		})
	}
	if log := p.Log(); !strings.Contains(log, "452 4.5.3") || strings.Contains(log, "status=bounced") {
		t.Errorf("Postfix did not get 452 for the recipients of the second boundary:\n%s", log)
	}
}

// startFrontEnd runs a front end for the given boundaries, and waits until it has found
// all their members. config must name each boundary like its domain, without ".test".
func startFrontEnd(t *testing.T, name, config string, boundaries ...*boundary) *loopback.FrontEnd {
	t.Helper()
	f, err := loopback.NewFrontEnd(exe, name, t.TempDir(), "", "example.test", config)
	if err != nil {
		t.Fatal(err)
	}
	members := 0
	for _, b := range boundaries {
		boundary := ""
		if len(boundaries) > 1 {
			boundary = strings.TrimSuffix(b.Domain, ".test")
		}
		if err := b.Admit(b.ctx, f, boundary); err != nil {
			t.Fatal(err)
		}
		members += len(b.Members)
	}
	if err := f.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Stop)
	b := boundaries[0]
	b.eventually("the front end is ready", func() error { return f.Ready(b.ctx, members) })
	return f
}

// startRelay runs a Postfix that relays all mail to an SMTP server and retries quickly.
func startRelay(t *testing.T, b *boundary, to string) *postfix.Postfix {
	t.Helper()
	host, port, err := net.SplitHostPort(to)
	if err != nil {
		t.Fatal(err)
	}
	p, err := postfix.Start(b.ctx, postfix.Options{Dir: t.TempDir(), Main: retryingMain + fmt.Sprintf("relayhost = [%s]:%s\n", host, port), Services: "smtp unix - - n - - smtp\n"})
	if errors.Is(err, postfix.ErrUnavailable) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Stop()
		if t.Failed() {
			t.Logf("Postfix:\n%s", p.Log())
		}
	})
	return p
}

// retryingMain makes Postfix retry after a few seconds. The backoff must be longer than
// the interval of queue runs. Otherwise Postfix can pick up a message in the second in
// which it was deferred, find it locked, and keep it until Postfix restarts.
const retryingMain = `mydestination =
mynetworks = 127.0.0.0/8
smtpd_recipient_restrictions = permit_mynetworks, reject
queue_run_delay = 1s
minimal_backoff_time = 3s
maximal_backoff_time = 4s
`
