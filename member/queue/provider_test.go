package queue_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"testing"

	"mailraft/internal/mail"
)

// stage is a point in an SMTP session at which a provider can refuse.
type stage string

const (
	atConnect stage = "connect"
	atLogin   stage = "AUTH"
	atMail    stage = "MAIL"
	atRcpt    stage = "RCPT"
	atData    stage = "DATA"
	atContent stage = "content"
)

// hangUp can take the place of a reply.
const hangUp = "hang up"

// request is what a provider knows when it decides on a reply.
type request struct {
	stage     stage
	member    mail.MemberID
	sender    string
	recipient string // only at atRcpt
	text      string // only at atContent
}

// A rule returns a provider's refusal, or "" if it has no objection.
type rule func(request) string

// refuse returns a rule that gives the same reply to every request at a stage.
func refuse(at stage, reply string) rule {
	return refuseIf(at, reply, func(request) bool { return true })
}

func refuseIf(at stage, reply string, matches func(request) bool) rule {
	return func(r request) string {
		if r.stage == at && matches(r) {
			return reply
		}
		return ""
	}
}

// received is a message that a provider has accepted.
type received struct {
	sender     string
	recipients []string
	text       string
}

// provider is an SMTP server with implicit TLS that's reached through pipes, so
// that it can run in virtual time.
type provider struct {
	tls        *tls.Config
	pipelining bool

	mu       sync.Mutex
	rules    []rule // the first refusal wins
	logins   int
	messages []received
}

func newProvider(t *testing.T) *provider {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &provider{pipelining: true, tls: &tls.Config{
		Certificates:           []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		CurvePreferences:       []tls.CurveID{tls.X25519},
		SessionTicketsDisabled: true,
	}}
}

func (p *provider) setRules(rules ...rule) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rules = rules
}

func (p *provider) countLogins() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.logins
}

// find returns the accepted messages for recipient that contain text.
func (p *provider) find(recipient, text string) []received {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.messages), func(m received) bool {
		return !slices.Contains(m.recipients, recipient) || !strings.Contains(m.text, text)
	})
}

func (p *provider) refusal(r request) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.stage == atLogin {
		p.logins++
	}

	for _, rule := range p.rules {
		if reply := rule(r); reply != "" {
			return reply
		}
	}
	return ""
}

// dialer returns a member's remote.Transport.Dial.
func (p *provider) dialer(member mail.MemberID) func(context.Context, string, string) (net.Conn, error) {
	return func(context.Context, string, string) (net.Conn, error) {
		greeting := p.refusal(request{stage: atConnect, member: member})
		if greeting == hangUp {
			return nil, errors.New("connection refused")
		}
		client, server := net.Pipe()
		go p.serve(newBufferedConn(server), member, greeting)
		return client, nil
	}
}

// bufferedConn lets writes to a pipe return before they're read, as they do with TCP.
type bufferedConn struct {
	net.Conn
	writes chan []byte
}

func newBufferedConn(pipe net.Conn) bufferedConn {
	c := bufferedConn{Conn: pipe, writes: make(chan []byte, 200)}
	go func() {
		defer pipe.Close()
		for b := range c.writes {
			_, _ = pipe.Write(b) // after an error, the next read fails too
		}
	}()
	return c
}

func (c bufferedConn) Write(b []byte) (int, error) {
	c.writes <- slices.Clone(b)
	return len(b), nil
}

func (c bufferedConn) Close() error {
	close(c.writes)
	return nil
}

func (p *provider) serve(raw net.Conn, member mail.MemberID, refusal string) {
	defer raw.Close()
	s := providerSession{provider: p, conn: textproto.NewConn(tls.Server(raw, p.tls)), member: member}
	if refusal != "" {
		s.send(refusal)
		return
	}
	for isOpen := s.send("220 provider.test"); isOpen; {
		line, err := s.conn.ReadLine()
		isOpen = err == nil && s.send(s.answer(line)) && line != "QUIT"
	}
}

type providerSession struct {
	*provider
	conn    *textproto.Conn
	member  mail.MemberID
	message *received // nil outside of a transaction
}

// send sends a reply, and reports whether the session goes on.
func (s *providerSession) send(reply string) bool {
	return reply != hangUp && s.conn.PrintfLine("%s", reply) == nil && !strings.HasPrefix(reply, "421")
}

func (s *providerSession) answer(line string) string {
	verb, _, _ := strings.Cut(line, " ")
	_, address, _ := strings.Cut(line, "<")
	address, _, _ = strings.Cut(address, ">")

	switch {
	case verb == "EHLO" && s.pipelining:
		return "250-provider.test\r\n250-PIPELINING\r\n250 AUTH PLAIN"
	case verb == "EHLO":
		return "250-provider.test\r\n250 AUTH PLAIN"
	case verb == "QUIT":
		return "221 bye"
	case verb == "RSET":
		s.message = nil
		return "250 ok"
	case verb == "AUTH":
		return s.unlessRefused(request{stage: atLogin}, "235 ok", func() {})
	case verb == "MAIL":
		return s.unlessRefused(request{stage: atMail, sender: address}, "250 ok", func() { s.message = &received{sender: address} })
	case verb == "RCPT" && s.message != nil:
		add := func() { s.message.recipients = append(s.message.recipients, address) }
		return s.unlessRefused(request{stage: atRcpt, sender: s.message.sender, recipient: address}, "250 ok", add)
	case verb == "DATA" && s.message != nil && len(s.message.recipients) > 0:
		return s.readMessage()
	}
	return "503 5.5.1 bad sequence of commands"
}

func (s *providerSession) unlessRefused(r request, success string, accept func()) string {
	r.member = s.member
	if reply := s.refusal(r); reply != "" {
		return reply
	}
	accept()
	return success
}

func (s *providerSession) readMessage() string {
	m := *s.message
	if reply := s.refusal(request{stage: atData, member: s.member, sender: m.sender}); reply != "" {
		return reply
	}
	s.message = nil
	s.send("354 go ahead")
	text, err := s.conn.ReadDotBytes()
	if err != nil {
		return hangUp
	}

	const maxRecipients = 50 // as at Amazon SES
	if len(m.recipients) > maxRecipients {
		return fmt.Sprintf("554 Transaction failed: Recipient count exceeds %d.", maxRecipients)
	}
	m.text = string(text)
	return s.unlessRefused(request{stage: atContent, sender: m.sender, text: m.text}, "250 ok", func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.messages = append(s.messages, m)
	})
}
