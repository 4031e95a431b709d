package bench

// This file defines the workloads for the end-to-end benchmarks. What matters
// to users is when mail reaches their mailbox, so each scenario sends a fixed
// number of messages and stops the clock when the mailbox server receives the
// last one.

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

// Scenario is a workload that a system accepts over SMTP and delivers over LMTP.
type Scenario struct {
	Name       string // used on the command line
	Title      string // used in tables and the chart
	Messages   int
	Sessions   int
	Size       int           // message size in bytes, or realSizes
	Recipients int           // per message
	UseTLS     bool          // use a new connection with STARTTLS for each message
	Pause      time.Duration // delay before each message; if set, we report latency instead of throughput
	RoundTrip  time.Duration // simulated round-trip time to the mailbox server
	Backlog    Backlog       // remains in the queue, so only the last scenario may have one
}

// realSizes is a special Scenario.Size that selects realistic messages of
// varying sizes.
const realSizes = 0

// The scenarios run by "make bench".
var (
	realMail = Scenario{
		Name: "real", Title: "Realistic mail (STARTTLS, 75 KB average)",
		Messages: 2000, Sessions: 50, Size: realSizes, Recipients: 1, UseTLS: true,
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

// LookupScenario returns the scenario with the given name.
func LookupScenario(name string) (Scenario, error) {
	i := slices.IndexFunc(scenarios, func(s Scenario) bool { return s.Name == name })
	if i < 0 {
		return Scenario{}, fmt.Errorf("%q: want real, small, list or idle", name)
	}
	return scenarios[i], nil
}

// traffic summarizes the mail sent during one run of a scenario.
type traffic struct {
	bytes   int64
	took    time.Duration // from the first connection to the last delivery
	latency time.Duration // median time from the end of DATA to arrival at the mailbox server
	p99     time.Duration // 99th percentile of the same latency
}

// scenarioTimeout limits each run of a scenario.
const scenarioTimeout = 3 * time.Minute

// run sends the scenario's mail and waits for all of it to reach mailboxes. Any
// rejection fails the run, because retrying would distort the throughput.
func (s Scenario) run(ctx context.Context, targets []string, mailboxes *sink) (traffic, error) {
	ctx, cancel := context.WithTimeout(ctx, scenarioTimeout)
	defer cancel()
	sharedCorpus()        // build it now so that it isn't timed
	mailboxes.latencies() // discard samples from earlier runs
	mailboxes.roundTrip.Store(int64(s.RoundTrip))
	want := mailboxes.deliveredTimed() + s.Messages*s.Recipients

	var next, bytes atomic.Int64
	var clients sync.WaitGroup
	errs := make([]error, s.Sessions)
	began := time.Now()
	for i := range s.Sessions {
		clients.Go(func() { errs[i] = s.runClient(ctx, targets, &next, &bytes) })
	}
	clients.Wait()
	if err := cmp.Or(errs...); err != nil {
		return traffic{}, err
	}
	for mailboxes.deliveredTimed() < want {
		if err := sleep(ctx, 2*time.Millisecond); err != nil {
			return traffic{}, fmt.Errorf("%d deliveries are missing: %w", want-mailboxes.deliveredTimed(), err)
		}
	}
	took := time.Since(began)
	latencies := mailboxes.latencies()
	return traffic{bytes: bytes.Load(), took: took, latency: latencies[len(latencies)/2], p99: percentile(latencies, 99)}, nil
}

// runClient sends messages until there are none left. Concurrent clients claim
// message numbers from next, and add the sizes of what they send to bytes.
func (s Scenario) runClient(ctx context.Context, targets []string, next, bytes *atomic.Int64) error {
	var session *Session
	defer func() { session.Close() }()
	var l testMessage
	for n := int(next.Add(1)) - 1; n < s.Messages; n = int(next.Add(1)) - 1 {
		l = sharedCorpus().generate(s, n, l.text[:0])
		time.Sleep(s.Pause)
		var err error
		if session == nil {
			session, err = s.connect(ctx, targets[n%len(targets)])
		}
		if err == nil {
			err = session.sendTestMessage(l)
		}
		if err != nil {
			return fmt.Errorf("message %d: %w", n, err)
		}
		bytes.Add(int64(len(l.text)))
		// Latency scenarios also reconnect for every message, which spreads the
		// messages evenly across the members. The leader is faster than the
		// followers, so sticking to one member would skew the result.
		if s.UseTLS || s.Pause > 0 {
			_ = session.command("QUIT\r\n", "221") // the message has already been accepted
			session.Close()
			session = nil
		}
	}
	return nil
}

// clientTLS mimics the key exchange of OpenSSL 3.0, which most mail servers
// use. It doesn't resume sessions.
var clientTLS = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}

// connect opens an SMTP session, using STARTTLS if the scenario calls for it.
func (s Scenario) connect(ctx context.Context, target string) (*Session, error) {
	session, err := Dial(ctx, target)
	if err != nil || !s.UseTLS {
		return session, err
	}
	if err := session.command("STARTTLS\r\n", "220"); err != nil {
		return session, err
	}
	session.nc = tls.Client(session.nc, clientTLS)
	session.r = bufio.NewReaderSize(session.nc, 1<<10)
	return session, session.command("EHLO load.invalid\r\n", "250")
}

// sendTestMessage sends l using pipelined commands. Unless l is untimed, it
// prepends a dueField header so that the sink can measure latency.
func (s *Session) sendTestMessage(l testMessage) error {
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
