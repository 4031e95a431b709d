// Package bench measures the performance of mailraft and compares it with other systems
// on the same machine and disk. It contains an SMTP load generator and writes the
// documents with the results. "make bench" runs it.
//
// Absolute results depend on the machine and on its other work. Therefore the systems take
// turns, and the results are medians and ratios.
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

// Load describes SMTP load. Every session sends a message, waits for the reply, and then
// sends the next one on the same connection.
type Load struct {
	Targets  []string // host:port; the sessions are distributed over them
	Sessions int
	Size     int           // size of a message in bytes, including the header
	Warm     time.Duration // time before the measurement
	Time     time.Duration
	To       string
	Messages int           // stops after this number of messages; 0 uses only Time
	Every    time.Duration // minimum interval between the messages of a session
	Progress func(messages int)
}

// Result has the results of a Load.
type Result struct {
	Messages  int // messages acknowledged during Time
	Time      time.Duration
	Latencies []time.Duration // from MAIL to the final reply, sorted
	Errors    int
	Err       error // first error
}

// Rate returns the messages per second.
func (r Result) Rate() float64 { return float64(r.Messages) / r.Time.Seconds() }

// Percentile returns the latency that p percent of the messages do not exceed.
func (r Result) Percentile(p int) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	return r.Latencies[min(len(r.Latencies)*p/100, len(r.Latencies)-1)]
}

// errorsMax is the number of errors after which a session gives up.
const errorsMax = 50

// Run sends messages until Warm and Time have passed, or ctx ends.
func (l Load) Run(ctx context.Context) Result {
	var r Result
	var mu sync.Mutex
	var wg sync.WaitGroup
	randomLines() // create the random text before the measurement
	begin := time.Now().Add(l.Warm)
	end := begin.Add(l.Time)
	ctx, cancel := context.WithDeadline(ctx, end.Add(time.Minute))
	defer cancel()
	var left *atomic.Int64 // messages that are still to be sent, if there is a limit
	if l.Messages > 0 {
		left = new(atomic.Int64)
		left.Store(int64(l.Messages))
	}
	note := func(began time.Time, err error) {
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
			time.Sleep(l.Every * time.Duration(i) / time.Duration(l.Sessions)) // distribute the sessions over the interval
			l.session(ctx, l.Targets[i%len(l.Targets)], end, left, note)
		})
	}
	wg.Wait()
	r.Time = l.Time
	slices.Sort(r.Latencies)
	return r
}

func (l Load) session(ctx context.Context, target string, end time.Time, left *atomic.Int64, note func(time.Time, error)) {
	var s *Session
	defer func() { s.Close() }()
	hasTime := func() bool { return time.Now().Before(end) && ctx.Err() == nil }
	takeMessage := func() bool { return left == nil || left.Add(-1) >= 0 }
	for failed := 0; failed < errorsMax && hasTime() && takeMessage(); {
		began := time.Now()
		var err error
		if s == nil {
			s, err = Dial(ctx, target)
		}
		if err == nil {
			err = s.Send(l.To, l.Size)
		}
		note(began, err)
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

// Session is an SMTP connection.
type Session struct {
	nc   net.Conn
	r    *bufio.Reader
	stop func() bool
}

// Dial connects to an SMTP server and sends EHLO.
func Dial(ctx context.Context, target string) (*Session, error) { return dial(ctx, target, false) }

// dial is like Dial. With secure it uses TLS and accepts any certificate.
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

// Close closes the connection.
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

// Send sends a message of the given size. MAIL, RCPT and DATA are sent in one packet
// (RFC 2920), as mail servers do.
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

const lineLen = 78 // with CRLF

// randomLines returns random lines of text. The content must be incompressible and different for
// each message, because a store could otherwise save work.
var randomLines = sync.OnceValue(func() []byte {
	raw := make([]byte, 57<<17)
	_, _ = rand.Read(raw)
	text := make([]byte, 0, lineLen<<17)
	for ; len(raw) > 0; raw = raw[57:] {
		text = append(base64.StdEncoding.AppendEncode(text, raw[:57]), '\r', '\n')
	}
	return text
})

// randomText returns at least n bytes of random lines.
func randomText(n int) []byte {
	all := randomLines()
	n = min((n/lineLen+1)*lineLen, len(all)/2)
	at := mathrand.IntN((len(all)-n)/lineLen+1) * lineLen
	return all[at : at+n]
}

// message returns a message with a header and random lines, size bytes long if the header
// fits, followed by the final dot.
func message(to string, size int) net.Buffers {
	head := fmt.Appendf(nil, "Date: Thu, 01 Jan 2026 00:00:00 +0000\r\nFrom: <load@sender.invalid>\r\nTo: <%s>\r\nSubject: load\r\nMessage-ID: <%016x@load.invalid>\r\n\r\n",
		to, mathrand.Uint64())
	bufs := net.Buffers{head}
	all := randomLines()
	for left := max(size-len(head)-2, 0); left > 0; {
		n := min(left, len(all)/2)
		at := mathrand.IntN((len(all)-n)/lineLen+1) * lineLen
		left -= n
		if n%lineLen == lineLen-1 { // do not split CRLF
			n--
		}
		bufs = append(bufs, all[at:at+n])
	}
	return append(bufs, []byte("\r\n.\r\n"))
}
