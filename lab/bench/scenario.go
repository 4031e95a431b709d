package bench

// This file defines the workloads for the end-to-end benchmarks. What matters
// to users is when mail reaches their mailbox, so each scenario stops the
// clock when the mailbox server or smart host receives the last message.

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Scenario is a workload that a system accepts over SMTP, and either delivers
// over LMTP or relays to a smart host.
type Scenario struct {
	Name       string // used on the command line
	Title      string // used in tables and the chart
	Messages   int
	Time       time.Duration // if set, the clients stop after this long, even if there are messages left
	Sessions   int
	Size       int           // message size in bytes, or realSizes
	Recipients int           // per message
	UseTLS     bool          // use a new connection with STARTTLS for each message
	Pause      time.Duration // delay before each message; if set, we report latency instead of throughput
	RoundTrip  time.Duration // simulated round-trip time to the mailbox server
	Backlog    Backlog       // remains in the queue, so only the last scenario may have one

	Applications     int  // number of logins that the clients rotate through; 0 for mail from the internet
	ReusesConnection bool // keep the connection open despite UseTLS
	HasPolicy        bool // mailraft signs the mail, and limits each application's rate
}

// IsRelayed reports whether applications submit the mail for a smart host.
func (s Scenario) IsRelayed() bool { return s.Applications > 0 }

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
	for _, s := range slices.Concat(scenarios, relayScenarios) {
		if s.Name == name {
			return s, nil
		}
	}
	return Scenario{}, fmt.Errorf("%q: want %s", name, ScenarioNames)
}

// ScenarioNames lists the names that LookupScenario accepts, for use in messages.
const ScenarioNames = "real, small, list or idle; or for a relay app1, app20, bulk or signed"

// traffic summarizes the mail sent during one run of a scenario.
type traffic struct {
	messages int
	bytes    int64
	sending  time.Duration // from the first connection until the last client is done
	took     time.Duration // from the first connection to the last delivery
	latency  time.Duration // median time from the end of DATA to arrival at the mailbox server
	p99      time.Duration // 99th percentile of the same latency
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
	earlier := mailboxes.deliveredTimed()

	var clients sync.WaitGroup
	errs := make([]error, s.Sessions)
	began := time.Now()
	sent := tally{deadline: began.Add(cmp.Or(s.Time, scenarioTimeout))}
	for i := range s.Sessions {
		clients.Go(func() { errs[i] = s.runClient(ctx, targets, &sent) })
	}
	clients.Wait()
	if err := cmp.Or(errs...); err != nil {
		return traffic{}, err
	}
	t := traffic{messages: int(sent.messages.Load()), bytes: sent.bytes.Load(), sending: time.Since(began)}

	for want := earlier + t.messages*s.Recipients; mailboxes.deliveredTimed() < want; {
		if err := sleep(ctx, 2*time.Millisecond); err != nil {
			return traffic{}, fmt.Errorf("%d deliveries are missing: %w", want-mailboxes.deliveredTimed(), err)
		}
	}
	t.took = time.Since(began)

	latencies := mailboxes.latencies()
	t.latency, t.p99 = latencies[len(latencies)/2], percentile(latencies, 99)
	return t, nil
}

// tally is the state that a run's clients share.
type tally struct {
	deadline        time.Time    // a client stops once it finishes a message after this time
	next            atomic.Int64 // the first message number that no client has claimed
	messages, bytes atomic.Int64 // accepted so far
}

// runClient sends messages until there are none left, or the time is up.
func (s Scenario) runClient(ctx context.Context, targets []string, sent *tally) error {
	var session *Session
	defer func() { session.Close() }()
	var l testMessage
	for n := int(sent.next.Add(1)) - 1; n < s.Messages; n = int(sent.next.Add(1)) - 1 {
		l = sharedCorpus().generate(s, n, l.text[:0])
		time.Sleep(s.Pause)
		var err error
		if session == nil {
			session, err = s.connect(ctx, targets[n%len(targets)], n)
		}
		if err == nil {
			err = session.sendTestMessage(l)
		}
		if err != nil {
			return fmt.Errorf("message %d: %w", n, err)
		}
		sent.messages.Add(1)
		sent.bytes.Add(int64(len(l.text)))

		// Latency scenarios also reconnect for every message, which spreads the
		// messages evenly across the members. The leader is faster than the
		// followers, so sticking to one member would skew the result.
		if (s.UseTLS && !s.ReusesConnection) || s.Pause > 0 {
			_ = session.command("QUIT\r\n", "221") // the message has already been accepted
			session.Close()
			session = nil
		}
		if time.Now().After(sent.deadline) {
			break
		}
	}
	return nil
}

// clientTLS mimics the key exchange of OpenSSL 3.0, which most mail servers
// use. It doesn't resume sessions.
var clientTLS = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}

// connect opens an SMTP session for message n. It uses STARTTLS and logs in if
// the scenario calls for it.
func (s Scenario) connect(ctx context.Context, target string, n int) (*Session, error) {
	session, err := Dial(ctx, target)
	if err != nil || !s.UseTLS {
		return session, err
	}
	if s.IsRelayed() {
		return session, session.logIn(s.login(n))
	}
	return session, session.startTLS(clientTLS)
}

func (s *Session) startTLS(config *tls.Config) error {
	if err := s.command("STARTTLS\r\n", "220"); err != nil {
		return err
	}
	s.nc = tls.Client(s.nc, config)
	s.r = bufio.NewReaderSize(s.nc, 1<<10)
	return s.command("EHLO load.invalid\r\n", "250")
}

// logIn starts TLS and authenticates. From then on, the session behaves like
// the SMTP libraries of PHP and Python: it doesn't pipeline, and Nagle's
// algorithm is on.
func (s *Session) logIn(user string) error {
	s.isApplication = true
	if err := s.nc.(*net.TCPConn).SetNoDelay(false); err != nil {
		return err
	}

	// Unlike OpenSSL, Go starts with small records. Nagle's algorithm would hold
	// all but the first of them until the server's delayed ACK.
	config := clientTLS.Clone()
	config.DynamicRecordSizingDisabled = true
	if err := s.startTLS(config); err != nil {
		return err
	}

	response := base64.StdEncoding.EncodeToString([]byte("\x00" + user + "\x00" + password))
	return s.command("AUTH PLAIN "+response+"\r\n", "235")
}

// sendEnvelope sends MAIL, RCPT and DATA, which a mail server pipelines.
func (s *Session) sendEnvelope(l testMessage) error {
	commands := []string{"MAIL FROM:<" + l.from + ">\r\n"}
	for _, to := range l.to {
		commands = append(commands, "RCPT TO:<"+to+">\r\n")
	}
	codes := slices.Repeat([]string{"250"}, len(commands))
	commands, codes = append(commands, "DATA\r\n"), append(codes, "354")

	if !s.isApplication {
		return s.command(strings.Join(commands, ""), codes...)
	}
	for i, command := range commands {
		if err := s.command(command, codes[i]); err != nil {
			return err
		}
	}
	return nil
}

// sendTestMessage sends l. Unless l is untimed, it prepends a dueField header
// so that the sink can measure latency.
func (s *Session) sendTestMessage(l testMessage) error {
	if err := s.sendEnvelope(l); err != nil {
		return err
	}

	var due []byte
	if !l.isUntimed {
		due = fmt.Appendf(nil, "%s%d\r\n", dueField, time.Now().UnixNano())
	}
	text := net.Buffers{due, l.text, []byte(".\r\n")}
	if s.isApplication {
		text = net.Buffers{slices.Concat(text...)} // a single write, as in Python's smtplib
	}
	if _, err := text.WriteTo(s.nc); err != nil {
		return err
	}
	return s.expect("250")
}
