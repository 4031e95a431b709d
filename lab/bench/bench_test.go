package bench

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// startTestServer runs an SMTP server that accepts and counts all messages.
func startTestServer(t *testing.T) (addr string, took *atomic.Int64) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	took = new(atomic.Int64)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	t.Cleanup(func() { l.Close() })
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { defer c.Close(); serveSession(c, took) })
		}
	})
	return l.Addr().String(), took
}

func serveSession(c net.Conn, took *atomic.Int64) {
	r := bufio.NewReader(c)
	fmt.Fprint(c, "220 here\r\n")
	for data := false; ; {
		line, err := r.ReadString('\n')
		switch {
		case err != nil:
			return
		case data && line == ".\r\n":
			data = false
			took.Add(1)
			fmt.Fprint(c, "250 accepted\r\n")
		case data:
		case strings.HasPrefix(line, "EHLO"):
			fmt.Fprint(c, "250-here\r\n250 PIPELINING\r\n")
		case strings.HasPrefix(line, "DATA"):
			data = true
			fmt.Fprint(c, "354 end data with <CR><LF>.<CR><LF>\r\n")
		default:
			fmt.Fprint(c, "250 ok\r\n")
		}
	}
}

func TestLoad(t *testing.T) {
	addr, took := startTestServer(t)
	ctx, enough := context.WithCancel(t.Context())
	l := Load{Targets: []string{addr}, Sessions: 3, Size: 5000, Time: time.Hour, To: Recipient}
	l.Progress = func(n int) {
		if n == 50 {
			enough()
		}
	}
	r := l.Run(ctx)
	if r.Messages < 50 || len(r.Latencies) != r.Messages || r.Percentile(50) > r.Percentile(99) {
		t.Errorf("%d messages, %d latencies, error %v", r.Messages, len(r.Latencies), r.Err)
	}
	if n := took.Load(); n < int64(r.Messages) {
		t.Errorf("%d counted, %d accepted", r.Messages, n)
	}
}

func TestLoadWithoutServer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	r := Load{Targets: []string{l.Addr().String()}, Sessions: 1, Size: 1000, Time: 20 * time.Millisecond, To: Recipient}.Run(t.Context())
	if r.Messages != 0 || r.Err == nil || r.Percentile(50) != 0 {
		t.Errorf("%d messages, error %v", r.Messages, r.Err)
	}
}

func TestMessage(t *testing.T) {
	for _, size := range []int{1, 1000, 10 << 10, 75 << 10, 1 << 20, 12 << 20} {
		var b bytes.Buffer
		bufs := message(Recipient, size)
		_, _ = bufs.WriteTo(&b)
		text := b.String()
		if n := b.Len() - len(".\r\n"); size >= 1000 && (n < size-2 || n > size) {
			t.Errorf("got %d bytes, want %d", n, size)
		}
		if bare := strings.ReplaceAll(text, "\r\n", ""); strings.ContainsAny(bare, "\r\n") {
			t.Errorf("size %d: message contains a bare CR or LF", size)
		}
		if i := strings.Index(text, "\r\n."); !strings.HasSuffix(text, "\r\n.\r\n") || i != len(text)-5 {
			t.Errorf("size %d: ends at %d of %d", size, i, len(text))
		}
	}
}

func TestParseCell(t *testing.T) {
	for text, want := range map[string]Cell{"10KB:50": {10 << 10, 50}, "75KB:1": {75 << 10, 1}, "1 MB:100": {1 << 20, 100}} {
		c, err := ParseCell(text)
		if err != nil || c != want {
			t.Errorf("%q: %v, %v", text, c, err)
		}
		if back, err := ParseCell(c.String()); err != nil || back != c {
			t.Errorf("%q: back from %q: %v, %v", text, c, back, err)
		}
	}
	for _, text := range []string{"", "10KB", "10KB:0", ":5x", "x:5", "10KB:x"} {
		if c, err := ParseCell(text); err == nil {
			t.Errorf("%q is %v", text, c)
		}
	}
}

func TestTable(t *testing.T) {
	run := func(n int) Run { return Run{Messages: n, Time: time.Second} }
	c := Cell{10 << 10, 50}
	rows := []Row{{"Postfix", c, []Run{run(100), run(300), run(200)}}, {"mailraft", c, []Run{run(200), run(300), run(600)}}}
	if got := Ratio(rows[1], rows[0]); got != 2 {
		t.Errorf("ratio %v, want the median of 2, 1 and 3", got)
	}
	var b bytes.Buffer
	Table(&b, rows)
	for _, want := range []string{"| 10 KB | 50 | Postfix | 200 (100 to 300) |", "| 10 KB | 50 | mailraft | 300 (200 to 600) |", "| 2.00 |"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("missing %q in:\n%s", want, b.String())
		}
	}
}

// Runs that accepted no mail mustn't affect medians or ratios, and missing
// benchmarks mustn't get a row.
func TestTableWithGaps(t *testing.T) {
	run := func(n int) Run { return Run{Messages: n, Time: time.Second, Errors: min(1, 1/(n+1))} }
	c := Cell{10 << 10, 50}
	rows := []Row{{"Postfix", c, []Run{run(100), run(100), run(100)}}, {"mailraft", c, []Run{run(300), run(0), run(200)}}, {"old", c, []Run{run(0)}}}
	var b bytes.Buffer
	Table(&b, rows)
	if !strings.Contains(b.String(), "| mailraft | 250 (200 to 300) |") || !strings.Contains(b.String(), "| 2.50 (1 errors) |") {
		t.Errorf("two of three runs:\n%s", b.String())
	}
	for _, not := range []string{"| old |", "%!", "NaN"} {
		if strings.Contains(b.String(), not) {
			t.Errorf("unexpected %q in:\n%s", not, b.String())
		}
	}
}

// A system is skipped after two consecutive runs that fail without accepting any mail.
func TestCheckRun(t *testing.T) {
	s := system{name: "x"}
	for i, c := range []struct {
		messages int
		err      error
		left     bool // skipped from now on
	}{{5, nil, false}, {0, io.EOF, false}, {5, io.EOF, false}, {0, io.EOF, false}, {0, nil, false}, {0, io.EOF, true}} {
		err := s.checkRun(Run{Messages: c.messages, Err: c.err})
		if (err != nil) != (c.messages == 0) || (s.failed == maxFailedRuns) != c.left {
			t.Errorf("run %d: %v, %d failed", i, err, s.failed)
		}
	}
}

func TestBusyTimeIncludesStealButNotGuestTime(t *testing.T) {
	const user, nice, system, irq, softirq, steal = 1, 2, 4, 32, 64, 128
	got := parseBusyTime("cpu  1 2 4 8 16 32 64 128 256 512\ncpu0 1 1 1 1 1 1 1 1 1 1\n")
	if want := (user + nice + system + irq + softirq + steal) * tick; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
