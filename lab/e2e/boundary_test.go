//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/build"
)

// exe is the path of the mailraft binary under test. TestMain compiles it.
var exe string

func TestMain(m *testing.M) {
	flag.DurationVar(&scenarioTime, "scenario-time", scenarioTime, "`time` after which a scenario fails")

	dir, err := os.MkdirTemp("", "mailraft-e2e-")
	if err != nil {
		panic(err)
	}
	exe = filepath.Join(dir, "mailraft")
	code := 1
	if err := build.Mailraft(exe); err != nil {
		fmt.Fprintln(os.Stderr, err)
	} else {
		code = m.Run()
	}
	os.RemoveAll(dir)
	os.Exit(code)
}

// boundary wraps a running cluster with test helpers.
type boundary struct {
	*loopback.Boundary
	t   *testing.T
	ctx context.Context
}

// scenarioTime is the timeout for each scenario. It's generous, so that tests
// pass on slow machines. Use -scenario-time to extend it for runs with more
// faults or actions than usual.
var scenarioTime = 12 * time.Minute

// startBoundary starts three members, which run until the test ends or
// scenarioTime expires.
func startBoundary(t *testing.T, params map[string]string) *boundary {
	t.Helper()
	return startWithOptions(t, loopback.Options{Params: params})
}

// slowTakeover is for tests that don't expect a takeover. It prevents members
// from being declared down when a busy machine stalls them for a few seconds.
var slowTakeover = map[string]string{"shadow-resubmit-time-span": "30s"}

// startWithOptions starts a cluster, using defaults for any options that o
// leaves unset.
func startWithOptions(t *testing.T, o loopback.Options) *boundary {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), scenarioTime)
	t.Cleanup(cancel)
	p := map[string]string{"shadow-resubmit-time-span": "5s", "shadow-heartbeat-frequency": "1s"}
	maps.Copy(p, o.Params)
	o.Params = p
	o.Exe = cmp.Or(o.Exe, exe)
	o.Dir = cmp.Or(o.Dir, t.TempDir())
	o.Members = cmp.Or(o.Members, 3)
	o.Domain = cmp.Or(o.Domain, "example.test")
	o.StartTimeout = cmp.Or(o.StartTimeout, scenarioTime)
	b, err := loopback.Start(ctx, o)
	if err != nil {
		printLogs(t, o.Dir)
		t.Fatal(err)
	}
	t.Cleanup(func() {
		b.Stop()
		checkNoPanic(t, o.Dir)
		if t.Failed() {
			printLogs(t, o.Dir)
		}
	})
	return &boundary{b, t, ctx}
}

// checkNoPanic fails the test if a member panicked. A panic could otherwise go
// unnoticed, because the remaining members take over.
func checkNoPanic(t *testing.T, dir string) {
	files, _ := filepath.Glob(filepath.Join(dir, "[mw]*", "mailraft.log"))
	for _, f := range files {
		text, _ := os.ReadFile(f)
		for _, trace := range []string{"\npanic: ", "\nfatal error: "} {
			if bytes.Contains(text, []byte(trace)) {
				t.Errorf("%s contains %q", f, trace)
			}
		}
	}
}

// printLogs prints the last 30 lines of each member's log.
func printLogs(t *testing.T, dir string) {
	files, _ := filepath.Glob(filepath.Join(dir, "[mw]*", "mailraft.log"))
	for _, f := range files {
		text, _ := os.ReadFile(f)
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		t.Logf("%s:\n%s", f, strings.Join(lines[max(0, len(lines)-30):], "\n"))
	}
}

func (b *boundary) mailDir() string { return filepath.Join(b.Dir, "mail") }

func (b *boundary) targets() []string {
	var all []string
	for _, m := range b.Members {
		all = append(all, m.SMTP)
	}
	return all
}

// newSender returns a sender that sends messages of up to 60 kB to all members.
func (b *boundary) newSender(count, sessions int, every time.Duration) *ledger.Sender {
	return &ledger.Sender{Ledger: ledger.New(), Targets: b.targets(), From: "sender@example.org", Count: count, Sessions: sessions,
		RetryDelay: 100 * time.Millisecond, Interval: every,
		Recipient: func(n int) string { return fmt.Sprintf("user%d@example.test", n%mailboxes) },
		Size:      func(n int) int { return 500 + n*997%60_000 }}
}

// sendInBackground runs a sender in the background until the returned function is called.
func (b *boundary) sendInBackground(s *ledger.Sender) (stop func()) {
	ctx, cancel := context.WithCancel(b.ctx)
	done := make(chan struct{})
	go func() { s.Run(ctx); close(done) }()
	return func() { cancel(); <-done }
}

func (b *boundary) cli(args ...string) string {
	b.t.Helper()
	out, err := b.CLI(b.ctx, args...)
	if err != nil {
		b.t.Fatal(err)
	}
	return out
}

// eventually retries f until it returns nil, and fails the test if the scenario
// times out.
func (b *boundary) eventually(what string, f func() error) {
	b.t.Helper()
	var last error
	for {
		err := f()
		if err == nil {
			return
		}
		if last == nil || b.ctx.Err() == nil { // an error after the timeout would hide the real cause
			last = err
		}
		select {
		case <-b.ctx.Done():
			b.t.Fatalf("%s: %v (last: %v)", what, b.ctx.Err(), last)
		case <-time.After(500 * time.Millisecond): // most callers start a process each time
		}
	}
}

// awaitAdvice waits until the output of "mailraft status" on m starts with
// headline and the first command under "What to do" matches command. An empty
// command means that there should be nothing to do.
func (b *boundary) awaitAdvice(m *loopback.Member, headline, command string) {
	b.t.Helper()
	b.eventually(fmt.Sprintf("%s reports %q", m.Name, headline), func() error {
		out, _ := b.CLIOn(b.ctx, m, "status") // its exit code depends on the health
		_, advice, _ := strings.Cut(out, "\nWhat to do:\n")
		first := ""
		for line := range strings.Lines(advice) {
			if first = strings.TrimSpace(line); first != "" && first[0] != '#' {
				break
			}
		}
		if !strings.HasPrefix(out, headline) || first != command {
			return fmt.Errorf("want the command %q:\n%s", command, out)
		}
		return nil
	})
}

// makeLeader transfers leadership to m, retrying in case the current leader is busy.
func (b *boundary) makeLeader(m *loopback.Member) {
	b.t.Helper()
	b.eventually(m.Name+" leads", func() error {
		out, err := b.CLI(b.ctx, "boundary", "transfer-leader", m.Name)
		if err == nil && !strings.Contains(out, m.Name+" is now the leader") {
			return errors.New(out) // another member was elected
		}
		return err
	})
}

// awaitReady waits until all running members accept mail.
func (b *boundary) awaitReady() {
	b.t.Helper()
	if err := b.Ready(b.ctx); err != nil {
		b.t.Fatal(err)
	}
}

// audit waits until every acknowledged message is in its mailbox with unchanged
// content, and returns the number of duplicates.
func (b *boundary) audit(l *ledger.Ledger) ledger.Audit {
	b.t.Helper()
	return b.auditIn(l, b.mailDir())
}

func (b *boundary) auditIn(l *ledger.Ledger, dir string) ledger.Audit {
	b.t.Helper()
	var a ledger.Audit
	b.eventually("every acknowledged message arrives", func() (err error) {
		a, err = l.Audit(dir)
		if err == nil && len(a.Lost) > 0 {
			err = fmt.Errorf("%d of %d are missing, such as %s", len(a.Lost), a.Accepted, a.Lost[0])
		}
		return err
	})
	if len(a.Corrupted) > 0 {
		b.t.Errorf("%d messages arrived with changed content, such as %s", len(a.Corrupted), a.Corrupted[0])
	}
	if r := l.Rejections(); len(r) > 0 {
		b.t.Errorf("got %d permanent errors, such as %q", len(r), r[0])
	}
	b.t.Logf("accepted %d, delivered %d, duplicates %d (of messages sent again %d), delivered without acknowledgement %d",
		a.Accepted, a.Delivered, a.Duplicates, a.Explained, a.Unacknowledged)
	return a
}

// checkSameState checks that all members have the same state hash.
func (b *boundary) checkSameState() {
	b.t.Helper()
	b.eventually("all members return a state hash", func() error {
		out, err := b.CLI(b.ctx, "state", "hash", "-o", "json")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		var h struct {
			Items []struct{ Member, Hash string } `json:"items"`
		}
		if err := json.Unmarshal([]byte(out), &h); err != nil {
			return err
		}
		if len(h.Items) != len(b.Members) {
			return fmt.Errorf("%d members responded", len(h.Items))
		}
		for _, i := range h.Items {
			if i.Hash == "" || i.Hash != h.Items[0].Hash {
				b.t.Fatalf("states differ: %s", out)
			}
		}
		return nil
	})
}

func (b *boundary) leader() *loopback.Member {
	b.t.Helper()
	var m *loopback.Member
	b.eventually("a member is the leader", func() (err error) {
		m, err = b.Leader(b.ctx)
		return err
	})
	return m
}
