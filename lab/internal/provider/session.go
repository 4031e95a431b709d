package provider

import (
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
)

var (
	errDown        = &smtp.SMTPError{Code: 421, EnhancedCode: smtp.EnhancedCode{4, 3, 2}, Message: "Service not available"}
	errExpired     = &smtp.SMTPError{Code: 421, EnhancedCode: smtp.EnhancedCode{4, 7, 0}, Message: "Access token has expired"}
	errThrottled   = &smtp.SMTPError{Code: 454, EnhancedCode: smtp.NoEnhancedCode, Message: "Sending rate exceeded"}
	errNoLogin     = &smtp.SMTPError{Code: 530, EnhancedCode: smtp.EnhancedCode{5, 7, 0}, Message: "Authentication required"}
	errUnknownUser = &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 1, 1}, Message: "No such user"}
	errOverQuota   = &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 4, 5}, Message: "Daily sending limit exceeded"}
)

const xoauth2 = "XOAUTH2"

// A session implements smtp.AuthSession. The library only offers AUTH after STARTTLS.
type session struct {
	p      *Provider
	socket net.Conn
	user   string // guarded by p.mu; empty until the client logs in
	token  string // empty unless it logged in with OAuth
	from   string
	to     []string
}

func (p *Provider) newSession(c *smtp.Conn) (smtp.Session, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isDown {
		return nil, errDown
	}
	s := &session{p: p, socket: c.Conn()}
	p.sessions[s] = true
	return s, nil
}

func (s *session) AuthMechanisms() []string { return []string{sasl.Plain, xoauth2} }

func (s *session) Auth(mechanism string) (sasl.Server, error) {
	if mechanism == xoauth2 {
		return tokenLogin{s}, nil
	}
	return sasl.NewPlainServer(func(_, user, password string) error {
		s.p.mu.Lock()
		defer s.p.mu.Unlock()
		return s.logIn(user, slices.Contains(s.p.accounts, Account{User: user, Secret: password}))
	}), nil
}

// tokenLogin implements sasl.Server for XOAUTH2.
type tokenLogin struct{ *session }

func (s tokenLogin) Next(response []byte) (challenge []byte, done bool, err error) {
	if response == nil {
		return []byte{}, false, nil
	}
	user, token, _ := strings.Cut(strings.TrimPrefix(string(response), "user="), "\x01auth=Bearer ")
	s.token = strings.TrimSuffix(token, "\x01\x01")

	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	return nil, true, s.logIn(user, user != "" && s.p.tokens[s.token] == user)
}

// logIn records the outcome of a login. The caller must hold p.mu.
func (s *session) logIn(user string, isValid bool) error {
	log := &s.p.log
	if !isValid {
		log.FailedLogins[user]++
		return smtp.ErrAuthFailed
	}
	s.user = user
	log.Logins[user]++

	n := 0
	for other := range s.p.sessions {
		if other.user == user {
			n++
		}
	}
	log.MaxSessions[user] = max(log.MaxSessions[user], n)
	return nil
}

func (s *session) Mail(from string, _ *smtp.MailOptions) error {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	switch {
	case s.user == "" && len(s.p.accounts) > 0:
		return errNoLogin
	case s.token != "" && s.p.tokens[s.token] == "":
		return errExpired
	}
	s.from = from
	return nil
}

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	if strings.HasPrefix(to, UnknownUser+"@") {
		return errUnknownUser
	}
	s.to = append(s.to, to)
	return nil
}

func (s *session) Data(r io.Reader) error {
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	deliveries, onDelivery, err := s.accept(string(text))
	if onDelivery != nil {
		for _, d := range deliveries {
			onDelivery(d)
		}
	}
	return err
}

// accept logs a message unless a limit applies. It also returns the function to
// call for each delivery, which must run without the lock.
func (s *session) accept(text string) (deliveries []Delivery, onDelivery func(Delivery), err error) {
	p := s.p
	p.mu.Lock()
	defer p.mu.Unlock()

	left, hasQuota := p.quotas[s.user]
	switch {
	case p.throttles > 0:
		p.throttles--
		p.log.Throttled++
		return nil, nil, errThrottled
	case hasQuota && left == 0:
		p.log.OverQuota++
		return nil, nil, errOverQuota
	case hasQuota:
		p.quotas[s.user]--
	}

	client, _, _ := net.SplitHostPort(s.socket.RemoteAddr().String()) // a TCP address always has a port
	for _, to := range s.to {
		deliveries = append(deliveries, Delivery{User: s.user, Client: client, From: s.from, To: to, Text: text, At: time.Now()})
	}
	p.log.Deliveries = append(p.log.Deliveries, deliveries...)
	return deliveries, p.onDelivery, nil
}

func (s *session) Reset() { s.from, s.to = "", nil }

func (s *session) Logout() error {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	delete(s.p.sessions, s)
	return nil
}
