// Package bench benchmarks mailraft, compares it with Postfix on the same
// machine and disk, and generates the pages that present the results. It's run
// by "make bench" and the mailraft-lab command.
//
// Start with Plan, which selects the systems to measure:
//
//   - Plan.Run measures how quickly they accept mail, using the SMTP load
//     generator Load.
//   - Plan.Compare measures end-to-end delivery or relaying for a list of
//     Scenarios.
//   - Plan.Report runs both, along with the failover benchmarks, and updates
//     the documentation.
//
// Growth and Tracking measure how performance scales with the amount of stored
// data, and ReportEndurance checks a long test run for leaks.
//
// Absolute numbers depend on the machine and whatever else it's doing, so the
// systems take turns over several rounds and we report medians and ratios.
package bench

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Load is an SMTP load generator. Each session reuses one connection, and waits
// for a message's final reply before sending the next.
type Load struct {
	Targets  []string // host:port addresses, assigned to sessions round-robin
	Sessions int
	Size     int           // message size in bytes, including the header
	Warm     time.Duration // warm-up period before Time starts
	Time     time.Duration
	To       string
	Messages int           // maximum number of messages to send; 0 for no limit
	Every    time.Duration // minimum interval between a session's messages
	// Progress, if set, is called with the running total after each measured
	// message. Calls are serialized.
	Progress func(messages int)
}

// Result is the outcome of running a Load.
type Result struct {
	Messages  int // messages accepted during the measurement period
	Time      time.Duration
	Latencies []time.Duration // from MAIL to the final reply, in ascending order
	Errors    int
	Err       error // the first error, if any
}

// Rate returns the number of messages accepted per second.
func (r Result) Rate() float64 { return float64(r.Messages) / r.Time.Seconds() }

// Percentile returns the pth percentile latency, or 0 if no messages were accepted.
func (r Result) Percentile(p int) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	return r.Latencies[min(len(r.Latencies)*p/100, len(r.Latencies)-1)]
}

// maxErrors is the number of errors after which a session gives up.
const maxErrors = 50

// Run sends messages until Warm plus Time has elapsed, the Messages limit is
// reached or ctx is canceled. Result.Time is always l.Time, so Rate is only
// meaningful if the run wasn't cut short.
func (l Load) Run(ctx context.Context) Result {
	var r Result
	var mu sync.Mutex
	var wg sync.WaitGroup
	randomLines() // generate the text now so that it isn't timed
	begin := time.Now().Add(l.Warm)
	end := begin.Add(l.Time)
	ctx, cancel := context.WithDeadline(ctx, end.Add(time.Minute))
	defer cancel()
	var left *atomic.Int64 // messages left to send; nil if unlimited
	if l.Messages > 0 {
		left = new(atomic.Int64)
		left.Store(int64(l.Messages))
	}
	record := func(began time.Time, err error) {
		mu.Lock()
		defer mu.Unlock()
		now := time.Now()
		switch {
		case err != nil:
			if r.Errors++; r.Err == nil {
				r.Err = err
			}
		case !now.Before(begin) && now.Before(end):
			r.Messages++
			r.Latencies = append(r.Latencies, now.Sub(began))
			if l.Progress != nil {
				l.Progress(r.Messages)
			}
		}
	}
	for i := range l.Sessions {
		wg.Go(func() {
			time.Sleep(l.Every * time.Duration(i) / time.Duration(l.Sessions)) // stagger the sessions across the interval
			l.session(ctx, l.Targets[i%len(l.Targets)], end, left, record)
		})
	}
	wg.Wait()
	r.Time = l.Time
	slices.Sort(r.Latencies)
	return r
}

func (l Load) session(ctx context.Context, target string, end time.Time, left *atomic.Int64, record func(time.Time, error)) {
	var s *Session
	defer func() { s.Close() }()
	hasTime := func() bool { return time.Now().Before(end) && ctx.Err() == nil }
	takeMessage := func() bool { return left == nil || left.Add(-1) >= 0 }
	for failed := 0; failed < maxErrors && hasTime() && takeMessage(); {
		began := time.Now()
		var err error
		if s == nil {
			s, err = Dial(ctx, target)
		}
		if err == nil {
			err = s.Send(l.To, l.Size)
		}
		record(began, err)
		if left := l.Every - time.Since(began); left > 0 && err == nil {
			time.Sleep(left)
		}
		if err != nil {
			failed++
			s.Close()
			s = nil
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// Session is a minimal SMTP client connection. It isn't safe for concurrent use.
type Session struct {
	nc   net.Conn
	r    *bufio.Reader
	stop func() bool

	isApplication bool // set by logIn
}

// Dial connects to an SMTP server and sends EHLO. The connection is closed when
// ctx is canceled.
func Dial(ctx context.Context, target string) (*Session, error) { return dial(ctx, target, false) }

// dial is like Dial, but if secure is set, it uses implicit TLS without
// verifying the certificate.
func dial(ctx context.Context, target string, secure bool) (*Session, error) {
	var d net.Dialer
	nc, err := d.DialContext(ctx, "tcp", target)
	if err != nil {
		return nil, err
	}
	if secure {
		nc = tls.Client(nc, &tls.Config{InsecureSkipVerify: true})
	}
	s := &Session{nc: nc, r: bufio.NewReaderSize(nc, 1<<10)}
	s.stop = context.AfterFunc(ctx, func() { nc.Close() })
	if err = s.expect("220"); err == nil {
		err = s.command("EHLO load.invalid\r\n", "250")
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Close closes the connection without sending QUIT. It does nothing if s is nil.
func (s *Session) Close() {
	if s != nil {
		s.stop()
		s.nc.Close()
	}
}

func (s *Session) command(text string, codes ...string) error {
	if _, err := io.WriteString(s.nc, text); err != nil {
		return err
	}
	for _, code := range codes {
		if err := s.expect(code); err != nil {
			return fmt.Errorf("after %q: %w", strings.TrimSpace(text), err)
		}
	}
	return nil
}

func (s *Session) expect(code string) error {
	for {
		line, err := s.r.ReadSlice('\n')
		switch {
		case err != nil:
			return err
		case len(line) < 4 || string(line[:3]) != code:
			return fmt.Errorf("got reply %q, want %s", strings.TrimSpace(string(line)), code)
		case line[3] != '-':
			return nil
		}
	}
}

// Send sends a random message of size bytes. Like a real mail server, it
// pipelines MAIL, RCPT and DATA (RFC 2920).
func (s *Session) Send(to string, size int) error {
	if err := s.command("MAIL FROM:<load@sender.invalid>\r\nRCPT TO:<"+to+">\r\nDATA\r\n", "250", "250", "354"); err != nil {
		return err
	}
	text := message(to, size)
	if _, err := text.WriteTo(s.nc); err != nil {
		return err
	}
	if err := s.expect("250"); err != nil {
		return fmt.Errorf("after end of DATA: %w", err)
	}
	return nil
}

const lineLen = 78 // including CRLF

// randomLines returns a shared pool of random base64 lines. Message bodies must
// be incompressible and distinct, or a store could take shortcuts.
var randomLines = sync.OnceValue(func() []byte {
	raw := make([]byte, 57<<17)
	_, _ = rand.Read(raw)
	text := make([]byte, 0, lineLen<<17)
	for ; len(raw) > 0; raw = raw[57:] {
		text = append(base64.StdEncoding.AppendEncode(text, raw[:57]), '\r', '\n')
	}
	return text
})

// randomText returns at least n bytes of random lines, capped at half the size
// of the pool.
func randomText(n int) []byte {
	all := randomLines()
	n = min((n/lineLen+1)*lineLen, len(all)/2)
	at := mathrand.IntN((len(all)-n)/lineLen+1) * lineLen
	return all[at : at+n]
}

// message returns a random message followed by the final dot. The message is
// size bytes long, unless the header alone is longer.
func message(to string, size int) net.Buffers {
	head := fmt.Appendf(nil, "Date: Thu, 01 Jan 2026 00:00:00 +0000\r\nFrom: <load@sender.invalid>\r\nTo: <%s>\r\nSubject: load\r\nMessage-ID: <%016x@load.invalid>\r\n\r\n",
		to, mathrand.Uint64())
	bufs := net.Buffers{head}
	all := randomLines()
	for left := max(size-len(head)-2, 0); left > 0; {
		n := min(left, len(all)/2)
		at := mathrand.IntN((len(all)-n)/lineLen+1) * lineLen
		left -= n
		if n%lineLen == lineLen-1 { // don't split a CRLF
			n--
		}
		bufs = append(bufs, all[at:at+n])
	}
	return append(bufs, []byte("\r\n.\r\n"))
}
