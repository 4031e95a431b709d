package bench

// A user has a message when it is in the mailbox, not when the queue has accepted it. So a scenario sends a fixed number
// of messages, and stops the clock when the mailbox server has the last one.

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Scenario describes mail that a system accepts by SMTP and delivers by LMTP.
type Scenario struct {
	Name       string // for the command line
	Title      string // for the table and the chart
	Messages   int
	Sessions   int
	Size       int           // bytes of each message, or realSizes
	Recipients int           // of each message
	IsSecure   bool          // each message has a new connection with STARTTLS
	Pause      time.Duration // before each message; with a pause, the latency counts instead of the rate
	RoundTrip  time.Duration // to the mailbox server
	Trouble    Trouble       // such a scenario leaves mail in the queue, so it must be the last one
}

// realSizes is the Size of a scenario whose messages resemble real mail.
const realSizes = 0

// The scenarios of "make bench".
var (
	realMail = Scenario{
		Name: "real", Title: "Realistic mail (STARTTLS, 75 KB average)",
		Messages: 2000, Sessions: 50, Size: realSizes, Recipients: 1, IsSecure: true,
	}
	smallMail = Scenario{
		Name: "small", Title: "10 KB messages, reused connections",
		Messages: 4000, Sessions: 50, Size: 10 << 10, Recipients: 1,
	}
	listMail = Scenario{
		Name: "list", Title: "1,000 recipients, 20 ms LMTP round trip",
		Messages: 5, Sessions: 5, Size: 10 << 10, Recipients: 1000, RoundTrip: 20 * time.Millisecond,
	}
	idleMail = Scenario{
		Name: "idle", Title: "Single message, idle system",
		Messages: 21, Sessions: 1, Size: 10 << 10, Recipients: 1, Pause: 200 * time.Millisecond,
	}
	scenarios = []Scenario{realMail, smallMail, listMail, idleMail}
)

// FindScenario returns the scenario with a name.
func FindScenario(name string) (Scenario, error) {
	i := slices.IndexFunc(scenarios, func(s Scenario) bool { return s.Name == name })
	if i < 0 {
		return Scenario{}, fmt.Errorf("%q: want real, small, list or idle", name)
	}
	return scenarios[i], nil
}

// traffic is what a run of a scenario has sent, and how long the mail took.
type traffic struct {
	bytes   int64
	took    time.Duration // from the first connection until the mailbox server has the last message
	latency time.Duration // median from the end of a message at the client to its end at the mailbox server
	p99     time.Duration // of the same time
}

// scenarioTime limits one run of a scenario.
const scenarioTime = 3 * time.Minute

// run sends the mail, and waits until mailboxes has it. A single refusal is an error, because retries would falsify the rate.
func (s Scenario) run(ctx context.Context, targets []string, mailboxes *sink) (traffic, error) {
	ctx, cancel := context.WithTimeout(ctx, scenarioTime)
	defer cancel()
	sharedCorpus()        // takes a moment, which must not count
	mailboxes.latencies() // discards the latencies of earlier runs
	mailboxes.roundTrip.Store(int64(s.RoundTrip))
	want := mailboxes.takenTimed() + s.Messages*s.Recipients

	var next, bytes atomic.Int64
	var clients sync.WaitGroup
	errs := make([]error, s.Sessions)
	began := time.Now()
	for i := range s.Sessions {
		clients.Go(func() { errs[i] = s.sendLetters(ctx, targets, &next, &bytes) })
	}
	clients.Wait()
	if err := cmp.Or(errs...); err != nil {
		return traffic{}, err
	}
	for mailboxes.takenTimed() < want {
		if err := sleep(ctx, 2*time.Millisecond); err != nil {
			return traffic{}, fmt.Errorf("%d deliveries are missing: %w", want-mailboxes.takenTimed(), err)
		}
	}
	took := time.Since(began)
	latencies := mailboxes.latencies()
	return traffic{bytes: bytes.Load(), took: took, latency: latencies[len(latencies)/2], p99: percentile(latencies, 99)}, nil
}

// sendLetters is one client. It sends the letters whose numbers it draws from next, and adds their sizes to bytes.
func (s Scenario) sendLetters(ctx context.Context, targets []string, next, bytes *atomic.Int64) error {
	var session *Session
	defer func() { session.Close() }()
	var l letter
	for n := int(next.Add(1)) - 1; n < s.Messages; n = int(next.Add(1)) - 1 {
		l = sharedCorpus().writeLetter(s, n, l.text[:0])
		time.Sleep(s.Pause)
		var err error
		if session == nil {
			session, err = s.connect(ctx, targets[n%len(targets)])
		}
		if err == nil {
			err = session.sendLetter(l)
		}
		if err != nil {
			return fmt.Errorf("message %d: %w", n, err)
		}
		bytes.Add(int64(len(l.text)))
		// With a pause, a new connection lets the messages go to each member in turn, because the leader is faster than the followers.
		if s.IsSecure || s.Pause > 0 {
			_ = session.command("QUIT\r\n", "221") // the message is accepted already
			session.Close()
			session = nil
		}
	}
	return nil
}

// clientTLS has the key exchange of OpenSSL 3.0, which most mail servers use. It does not resume sessions.
var clientTLS = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}

// connect opens a session, with STARTTLS if the scenario has it.
func (s Scenario) connect(ctx context.Context, target string) (*Session, error) {
	session, err := Dial(ctx, target)
	if err != nil || !s.IsSecure {
		return session, err
	}
	if err := session.command("STARTTLS\r\n", "220"); err != nil {
		return session, err
	}
	session.nc = tls.Client(session.nc, clientTLS)
	session.r = bufio.NewReaderSize(session.nc, 1<<10)
	return session, session.command("EHLO load.invalid\r\n", "250")
}

// sendLetter sends a letter with pipelined commands. It adds dueField, by which the sink measures the latency.
func (s *Session) sendLetter(l letter) error {
	var commands strings.Builder
	fmt.Fprintf(&commands, "MAIL FROM:<%s>\r\n", l.from)
	for _, to := range l.to {
		fmt.Fprintf(&commands, "RCPT TO:<%s>\r\n", to)
	}
	codes := slices.Repeat([]string{"250"}, 1+len(l.to))
	if err := s.command(commands.String()+"DATA\r\n", append(codes, "354")...); err != nil {
		return err
	}
	var due []byte
	if !l.isUntimed {
		due = fmt.Appendf(nil, "%s%d\r\n", dueField, time.Now().UnixNano())
	}
	text := net.Buffers{due, l.text, []byte(".\r\n")}
	if _, err := text.WriteTo(s.nc); err != nil {
		return err
	}
	return s.expect("250")
}
