//go:build e2e

package kubernetes

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/mail"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
)

const (
	messagesPerSecond = 5
	relayedRecipient  = "user@example.com"
	unknownRecipient  = "nobody@example.com"
	clientTimeout     = 10 * time.Second
	serverAddress     = "192.168.77.1" // of both mail servers, according to the cluster's DNS

	// The smart host also plays a second provider under this name.
	otherProvider, otherPassword = "other.example.net", "the other provider's password"
)

// traffic plays the applications and the mail servers, and records what becomes
// of each message. A message is identified by its subject.
type traffic struct {
	service   string      // the Service's IP address
	clientTLS *tls.Config // for connecting to the Service
	password  string      // of the user "app"

	smarthostPassword atomic.Value // a string
	isDown            atomic.Bool  // the smart host defers all mail
	isOverQuota       atomic.Bool  // the smart host rejects all mail
	texts             sync.Map     // each message that arrived, as a string, by subject
	otherLogins       atomic.Int32 // successful logins to otherProvider
	leaks             atomic.Int32 // logins to one provider with the other's password

	mu       sync.Mutex
	accepted []string
	refusals []error
	arrivals []string // in order, including duplicates
	viaLMTP  int      // how many of the arrivals came over LMTP
	inFlight []string // arrivals around a kill, which may be repeated
}

// send makes a single attempt to submit a message on a new connection, like an
// application that never retries.
func (tr *traffic) send(recipient string) {
	c, err := tr.login()
	if err != nil {
		tr.record("", err)
		return
	}
	defer c.Close()
	tr.record(submit(c, recipient))
}

// sendSteadily sends mail until stop is called, which waits for the last replies.
func (tr *traffic) sendSteadily() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second / messagesPerSecond) {
			wg.Go(func() { tr.send(relayedRecipient) })
		}
	})
	return func() { cancel(); wg.Wait() }
}

// sendBatch sends count messages, a multiple of 100, as fast as they're accepted.
func (tr *traffic) sendBatch(count int) {
	const sessions, perSession = 10, 10
	var wg sync.WaitGroup
	for range sessions {
		wg.Go(func() {
			for range count / sessions / perSession {
				c, err := tr.login()
				if err != nil {
					tr.record("", err)
					return
				}
				for range perSession {
					tr.record(submit(c, relayedRecipient))
				}
				c.Close()
			}
		})
	}
	wg.Wait()
}

// sendToPort25 submits a message without logging in, and doesn't record it.
func (tr *traffic) sendToPort25(recipient string) (subject string, err error) {
	conn, err := tr.dial("25")
	if err != nil {
		return "", err
	}
	c := smtp.NewClient(conn)
	defer c.Close()
	return submit(c, recipient)
}

func (tr *traffic) dial(port string) (net.Conn, error) {
	return net.DialTimeout("tcp", net.JoinHostPort(tr.service, port), clientTimeout)
}

// startTLS connects to the submission port without logging in.
func (tr *traffic) startTLS() (*smtp.Client, error) {
	conn, err := tr.dial("587")
	if err != nil {
		return nil, err
	}
	// The library would wait five minutes for a greeting.
	defer time.AfterFunc(clientTimeout, func() { conn.Close() }).Stop()
	c, err := smtp.NewClientStartTLS(conn, tr.clientTLS)
	if err != nil {
		return nil, err
	}
	c.CommandTimeout, c.SubmissionTimeout = clientTimeout, clientTimeout
	return c, nil
}

func (tr *traffic) login() (*smtp.Client, error) { return tr.loginAs("app", tr.password) }

func (tr *traffic) loginAs(user, password string) (*smtp.Client, error) {
	c, err := tr.startTLS()
	if err != nil {
		return nil, err
	}
	if err := c.Auth(sasl.NewPlainClient("", user, password)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func submit(c *smtp.Client, recipient string) (subject string, err error) {
	subject = rand.Text()
	text := "Subject: " + subject + "\r\n\r\n" + body
	return subject, c.SendMail("app@example.org", []string{recipient}, strings.NewReader(text))
}

var body = strings.Repeat("test line\r\n", 200)

func (tr *traffic) record(subject string, err error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if err != nil {
		tr.refusals = append(tr.refusals, fmt.Errorf("%s: %w", time.Now().Format(time.TimeOnly), err))
	} else {
		tr.accepted = append(tr.accepted, subject)
	}
}

// allowRepeats runs kill, and allows the deliveries that were in flight to
// repeat. We can't see which ones the cluster has recorded, so that means those
// that arrive during the call, and the last second's worth before it.
func (tr *traffic) allowRepeats(kill func()) {
	tr.mu.Lock()
	first := max(len(tr.arrivals)-messagesPerSecond, 0)
	tr.mu.Unlock()

	kill()

	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.inFlight = append(tr.inFlight, tr.arrivals[first:]...)
}

// A tally counts the outcomes of messages.
type tally struct {
	accepted    int
	lost        int // accepted, but not delivered so far
	duplicated  int // extra copies
	unexplained int // duplicated messages that weren't in flight at a kill
	viaLMTP     int
	refusals    []error
}

func (tr *traffic) count() tally {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	n := tally{accepted: len(tr.accepted), viaLMTP: tr.viaLMTP, refusals: slices.Clone(tr.refusals)}

	copies := map[string]int{}
	for _, subject := range tr.arrivals {
		if copies[subject]++; copies[subject] > 1 {
			n.duplicated++
			if !slices.Contains(tr.inFlight, subject) {
				n.unexplained++
			}
		}
	}
	for _, subject := range tr.accepted {
		if copies[subject] == 0 {
			n.lost++
		}
	}
	return n
}

// serve runs a mail server on the given port until it's closed. It's an LMTP
// server if config is nil, and otherwise a smart host that requires STARTTLS and
// AUTH.
func (tr *traffic) serve(port string, config *tls.Config) (io.Closer, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(serverAddress, port))
	if err != nil {
		return nil, err
	}
	server := smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		return &session{traffic: tr, conn: c, isLMTP: config == nil}, nil
	}))
	server.TLSConfig, server.LMTP = config, config == nil
	server.ErrorLog = log.New(io.Discard, "", 0) // broken connections are expected
	go func() { _ = server.Serve(l) }()          // a failure shows up as lost mail
	return server, nil
}

// A session is a member's connection to one of the mail servers.
type session struct {
	*traffic
	conn       *smtp.Conn
	isLMTP     bool
	isLoggedIn bool
}

func (s *session) AuthMechanisms() []string { return []string{sasl.Plain} }

func (s *session) Auth(string) (sasl.Server, error) {
	return sasl.NewPlainServer(func(_, user, password string) error {
		state, _ := s.conn.TLSConnectionState()
		isOther := state.ServerName == otherProvider
		if isOther != (password == otherPassword) {
			s.leaks.Add(1)
			return smtp.ErrAuthFailed
		}

		if s.isLoggedIn = user == "relay" && (isOther || password == s.smarthostPassword.Load()); !s.isLoggedIn {
			return smtp.ErrAuthFailed
		}
		if isOther {
			s.otherLogins.Add(1)
		}
		return nil
	}), nil
}

func (s *session) Mail(string, *smtp.MailOptions) error {
	switch {
	case s.isLMTP:
		return nil
	case s.isDown.Load():
		return &smtp.SMTPError{Code: 421, Message: "down for the test"}
	case !s.isLoggedIn:
		return smtp.ErrAuthRequired
	case s.isOverQuota.Load():
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 4, 5}, Message: "daily limit exceeded"}
	}
	return nil
}

// Data records an arrival, unless the message is corrupt, so that it counts as lost.
func (s *session) Data(r io.Reader) error {
	var whole strings.Builder
	m, err := mail.ReadMessage(io.TeeReader(r, &whole))
	if err != nil {
		return err
	}
	if text, err := io.ReadAll(m.Body); err != nil || string(text) != body {
		return err
	}
	s.texts.Store(m.Header.Get("Subject"), whole.String())

	s.mu.Lock()
	defer s.mu.Unlock()
	s.arrivals = append(s.arrivals, m.Header.Get("Subject"))
	if s.isLMTP {
		s.viaLMTP++
	}
	return nil
}

// Rcpt rejects unknown users, which the members rely on to verify recipients over LMTP.
func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	mailboxes := []string{"anna@example.org", "ben@example.org", "postmaster@example.org"}
	if to == unknownRecipient || s.isLMTP && !slices.Contains(mailboxes, to) {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 1, 1}, Message: "no such user"}
	}
	return nil
}

func (s *session) Reset()        {}
func (s *session) Logout() error { return nil }
