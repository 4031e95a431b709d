//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/smtp"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	gosmtp "github.com/emersion/go-smtp"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/build"
)

// dsnHop simulates the Postfix that receives bounces. It always accepts
// ann@local.test, and never accepts unknown@local.test or full@local.test.
type dsnHop struct {
	mu        sync.Mutex
	rejection error    // guarded by mu; reply for all external addresses, or nil to accept them
	accepted  []string // guarded by mu; recipients of accepted messages
}

// dsnSession is a connection to a dsnHop.
type dsnSession struct {
	hop *dsnHop
	to  string
}

func (s *dsnSession) Rcpt(to string, _ *gosmtp.RcptOptions) error {
	s.to = to
	switch to {
	case "ann@local.test":
		return nil
	case "unknown@local.test":
		return &gosmtp.SMTPError{Code: 550, EnhancedCode: gosmtp.EnhancedCode{5, 1, 1}, Message: "User unknown"}
	case "full@local.test":
		return &gosmtp.SMTPError{Code: 452, EnhancedCode: gosmtp.EnhancedCode{4, 2, 2}, Message: "Mailbox full"}
	}

	s.hop.mu.Lock()
	defer s.hop.mu.Unlock()
	return s.hop.rejection
}

func (s *dsnSession) Data(r io.Reader) error {
	_, err := io.Copy(io.Discard, r)

	s.hop.mu.Lock()
	defer s.hop.mu.Unlock()
	s.hop.accepted = append(s.hop.accepted, s.to)
	return err
}

func (*dsnSession) Mail(string, *gosmtp.MailOptions) error { return nil }
func (*dsnSession) Reset()                                 {}
func (*dsnSession) Logout() error                          { return nil }

func (h *dsnHop) setRejection(rejection error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rejection = rejection
}

func (h *dsnHop) hasAccepted(to string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Contains(h.accepted, to)
}

// listen starts the SMTP server and returns its next-hop URL.
func (h *dsnHop) listen(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := gosmtp.NewServer(gosmtp.BackendFunc(func(*gosmtp.Conn) (gosmtp.Session, error) { return &dsnSession{hop: h}, nil }))
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	return "smtp://" + l.Addr().String()
}

// causeBounce sends an undeliverable message to each member.
func (b *boundary) causeBounce(sender string) {
	b.t.Helper()
	for _, m := range b.Members {
		b.eventually("a message is accepted", func() error {
			return smtp.SendMail(m.SMTP, nil, sender, []string{"gone@nowhere.test"}, []byte("Subject: hello\r\n\r\nHello\r\n"))
		})
	}
}

// awaitOnlyProblem waits until every member reports a single problem containing
// all of texts. If texts is empty, it waits until they report no problems.
func (b *boundary) awaitOnlyProblem(texts ...string) {
	b.t.Helper()
	for _, m := range b.Members {
		b.eventually(fmt.Sprintf("%s reports only %q", m.Name, texts), func() error {
			st, err := b.Status(b.ctx, m)
			isMissing := func(text string) bool { return !strings.Contains(st.Reasons[0], text) }
			if err != nil || len(st.Reasons) != min(len(texts), 1) || slices.ContainsFunc(texts, isMissing) {
				return errors.Join(err, fmt.Errorf("the problems are %q", st.Reasons))
			}
			return nil
		})
	}
}

// If notification-next-hop doesn't accept bounces, every member must report it as a
// single problem. Bounces must not be lost, and the suggested fixes must clear
// the problem.
func TestRejectedDSNsAreReportedAsOneProblem(t *testing.T) {
	t.Parallel()
	binary := filepath.Join(t.TempDir(), "mailraft")
	if err := build.Mailraft(binary, build.QuickAlerts...); err != nil {
		t.Fatal(err)
	}
	b := startWithOptions(t, loopback.Options{Exe: binary, Params: slowTakeover})
	server := &dsnHop{}
	hop := server.listen(t)
	b.cli("config", "set", "notification-next-hop="+hop)
	b.cli("directory", "domain", "add", "nowhere.test", "--next-hop", "smtp://"+startRejectingServer(t))

	awaitNotice := func(to string) {
		b.eventually("the notice to "+to+" leaves", func() error {
			if !server.hasAccepted(to) {
				return errNotYet
			}
			return nil
		})
	}

	// These bounces stay queued or fail, but that isn't the server's fault.
	b.causeBounce("unknown@local.test")
	b.causeBounce("full@local.test")
	time.Sleep(5 * time.Second) // for a problem that must not appear
	b.awaitOnlyProblem()

	for i, refusal := range []*gosmtp.SMTPError{
		{Code: 454, EnhancedCode: gosmtp.EnhancedCode{4, 7, 1}, Message: "Relay access denied"},
		{Code: 554, EnhancedCode: gosmtp.EnhancedCode{5, 7, 1}, Message: "Relay access denied"},
		{Code: 554, EnhancedCode: gosmtp.EnhancedCode{5, 7, 1}, Message: "Client host rejected: Access denied"},
	} {
		sender := fmt.Sprintf("sender%d@outside.test", i)
		server.setRejection(refusal)
		b.causeBounce(sender)
		b.causeBounce("ann@local.test") // an accepted notice must not hide the others
		b.awaitOnlyProblem("notification-next-hop "+hop, fmt.Sprint(refusal.Code), refusal.Message)
		b.awaitAdvice(b.Members[0], "Bounces cannot be sent", "mailraft queue retry "+hop)

		server.setRejection(nil)
		b.cli("queue", "retry", hop)
		awaitNotice(sender)
		b.awaitOnlyProblem()
	}

	const closed = "smtp://127.0.0.1:1"
	b.cli("config", "set", "notification-next-hop="+closed)
	b.causeBounce("last@outside.test")
	b.awaitOnlyProblem("notification-next-hop "+closed, "connection refused")

	b.cli("config", "set", "notification-next-hop="+hop)
	awaitNotice("last@outside.test")
	b.awaitOnlyProblem()
}
