package torture

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/textproto"
	"os"
	"path/filepath"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
)

// The same seed must always produce the same plan, and every kind of fault must occur.
func TestPlan(t *testing.T) {
	same, other := 0, 0
	const hosts = 5
	a, b, c := newPlan(7, hosts), newPlan(7, hosts), newPlan(8, hosts)
	seen := map[Fault]int{}
	for range 2000 {
		s := a.next()
		seen[s.Fault]++
		if s.Second != "" && s.Second.destroysData() {
			t.Fatalf("%s secondFaults %s", s.Second, s.Fault)
		}
		if s.Member < 0 || s.Member >= hosts || s.Duration <= 0 || s.Delay < 0 {
			t.Fatalf("%+v", s)
		}
		if s == b.next() {
			same++
		}
		if s != c.next() {
			other++
		}
	}
	if same != 2000 || other < 1900 {
		t.Errorf("%d of 2000 steps are equal for the same seed, and %d differ for another seed", same, other)
	}
	for _, f := range faults {
		if seen[f.fault] == 0 {
			t.Errorf("%s never occurs", f.fault)
		}
	}
}

// The sink must record every delivery and recognize resubmitted messages.
func TestSink(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &sink{name: "a", addr: l.Addr().String(), listener: l, conns: map[net.Conn]bool{}, received: map[string][]delivery{}}
	go s.accept(l)
	defer s.stop()
	body := ledger.Marker + ": m1\nSubject: x\n\ntext\n.dot\n"
	for _, head := range []string{"Received: by x\n", "X-Mailraft-Resubmit: 4\n"} {
		deliver(t, s.addr, head+body)
	}
	got := s.deliveries("m1")
	if len(got) != 2 || got[0].resubmitted || !got[1].resubmitted || got[0].sum != sha256.Sum256([]byte(body)) || got[1].sum != got[0].sum {
		t.Errorf("%+v", got)
	}
}

func deliver(t *testing.T, addr, text string) {
	t.Helper()
	c, err := textproto.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _, err = c.ReadResponse(220)
	for _, step := range []struct {
		line string
		want int
	}{{"LHLO x", 250}, {"MAIL FROM:<s@x>", 250}, {"RCPT TO:<u@x>", 250}, {"DATA", 354}} {
		if err == nil {
			if err = c.PrintfLine("%s", step.line); err == nil {
				_, _, err = c.ReadResponse(step.want)
			}
		}
	}
	if err == nil {
		w := c.DotWriter()
		_, err = fmt.Fprint(w, text)
		_ = w.Close()
	}
	if err == nil {
		_, _, err = c.ReadResponse(250)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// The checks must detect unexplained duplicates and resource leaks.
func TestChecksDetectDuplicatesAndLeaks(t *testing.T) {
	s := &sink{name: "a", received: map[string][]delivery{}}
	r := &run{ledger: ledger.New(), Out: os.Stderr, sinks: []*sink{s}}
	r.result.Duplicates = map[string]int{}
	e := ledger.Entry{Marker: "m1", Attempts: 1}
	s.record([]byte(ledger.Marker + ": m1\n\nx\n"))
	r.countDuplicates(s, e)
	if len(r.result.Violations) != 0 {
		t.Errorf("once: %v", r.result.Violations)
	}
	s.record([]byte(ledger.Marker + ": m1\n\nx\n"))
	r.countDuplicates(s, e)
	if len(r.result.Violations) != 1 {
		t.Errorf("duplicate without a fault: %v", r.result.Violations)
	}
	e.Attempts = 2
	r.countDuplicates(s, e)
	if len(r.result.Violations) != 1 || r.result.Duplicates["the client sent it again"] != 1 {
		t.Errorf("duplicate sent by the client: %v, %v", r.result.Violations, r.result.Duplicates)
	}
	if err := (usage{500, 40}).checkGrowth(usage{80, 40}, "m1"); err == nil {
		t.Error("400 leaked goroutines were not detected")
	}
	if err := (usage{}).checkGrowth(usage{80, 40}, "m1"); err == nil {
		t.Error("an unresponsive member was not detected")
	}
}

func TestOnlyCrashesInRotateWALAreIgnored(t *testing.T) {
	const (
		diskFull = "started\npanic: no space left\n\ngoroutine 7 [running]:\npebble.(*DB).rotateWAL()\n"
		bug      = "started\npanic: nil map\n\ngoroutine 8 [running]:\nmain.f()\n"
		fatal    = "started\nfatal error: concurrent map writes\n\ngoroutine 9 [running]:\nmain.f()\n"
	)
	for text, want := range map[string]int{
		"started\n":      0,
		diskFull:         0,
		bug:              1,
		diskFull + bug:   1,
		bug + diskFull:   1,
		fatal + diskFull: 1,
		fatal + "\ngoroutine 7 [syscall]:\npebble.(*DB).rotateWAL()\n": 1,
	} {
		m := new(loopback.Member)
		m.Dir = t.TempDir()
		if err := os.WriteFile(m.LogFile(), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		r := newRun(t.Context(), Options{Out: io.Discard})
		r.checkLog(m)
		if got := r.result.Violations; len(got) != want {
			t.Errorf("%q: got violations %q, want %d", text, got, want)
		}
	}
}

func TestCommandFailsIfNoMemberIsRunning(t *testing.T) {
	r := newRun(t.Context(), Options{})
	r.b = &loopback.Boundary{Members: []*loopback.Member{{}}}
	if _, err := r.cli("status"); err == nil {
		t.Error("the command succeeded")
	}
}

// Corruption must change the file, and truncation must shorten it.
func TestCorruptFile(t *testing.T) {
	for _, cut := range []bool{false, true} {
		file := filepath.Join(t.TempDir(), "f")
		whole := make([]byte, 100_000)
		if err := os.WriteFile(file, whole, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := corruptFile(file, cut, rand.New(rand.NewPCG(1, 2))); err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(file)
		if err != nil || cut != (len(b) < len(whole)) || string(b) == string(whole) {
			t.Errorf("cut %v: %d bytes, %v", cut, len(b), err)
		}
	}
}
