package remote

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file opens and ends connections to servers: greeting, EHLO, TLS, login and QUIT. If a
// connection is less secure than the settings for its address (target.hop) require, it is not
// used, and the error is temporary, so that the mail waits.

// session is a connection that is ready for MAIL: the server has answered EHLO, and the
// connection is encrypted and logged in as the settings for the address require.
type session struct {
	conn         *conn
	extensions   map[string][]string // from the reply to EHLO: keywords with their parameters, in upper case
	target       target
	name         string // of the server, for replies and logs
	ownName      string // in EHLO
	opened       time.Time
	encrypted    bool
	tls          string // protection of the connection, see mail.Outcome.TLS
	transactions int    // this many have begun so far
	refusals     int    // of recipients that Ask has named

	// Set while the session is idle:
	idleTimer     *time.Timer
	stopListening func(grace time.Duration) bool // reports whether the server has sent something or hung up
}

// errStartTLS marks an error that a connection without TLS would not have.
var errStartTLS = errors.New("STARTTLS failed")

// greetingError is the failure of a server that has accepted the connection.
type greetingError struct {
	error
	peer netip.Addr
}

func (e greetingError) Unwrap() error { return e.error }

// peerOf returns the IP address of a connected server, or the zero value for a Unix socket.
func peerOf(c net.Conn) netip.Addr {
	tcp, _ := c.RemoteAddr().(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap()
}

// openSession connects to a server and prepares the session. If encryption is opportunistic
// (RFC 7435) and the server's TLS does not work, it uses a connection without TLS.
func (t *Transport) openSession(ctx context.Context, to target) (*session, error) {
	policy := to.hop.Policy()
	// STARTTLS is tried unless TLS is off, or the connection has TLS from its first byte (implicit TLS).
	s, err := t.connect(ctx, to, policy >= directory.TLSMay && !to.hop.Implicit())
	if errors.Is(err, errStartTLS) && policy == directory.TLSMay {
		reason := err
		if s, err = t.connect(ctx, to, false); err == nil {
			s.tls = describeClear(reason.Error())
		}
	}
	if err != nil || to.hop.Credential == "" {
		return s, err
	}
	if err := t.logIn(ctx, s); err != nil {
		s.conn.Close()
		return nil, err
	}
	return s, nil
}

// connect opens a connection, sends EHLO, and encrypts the connection with STARTTLS if
// startTLS is set.
func (t *Transport) connect(ctx context.Context, to target, startTLS bool) (_ *session, err error) {
	dialCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	raw, err := t.dial(dialCtx, to.dialNetwork(), to.dialAddress())
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer stop()
	defer func() {
		if err != nil {
			raw.Close()
			err = greetingError{error: err, peer: peerOf(raw)}
		}
	}()

	s := &session{
		conn:    &conn{Conn: raw},
		target:  to,
		name:    to.serverName(raw),
		ownName: cmp.Or(to.hop.Hello, t.Host),
		opened:  time.Now(),
		tls:     describeClear("off"),
	}
	if to.hop.Implicit() {
		config, err := to.tlsConfig()
		if err != nil {
			return nil, err
		}
		if err := s.handshake(config); err != nil {
			return nil, newInsecureReply(to, err)
		}
	}
	if _, err := s.conn.readReply(&command{positive: "220", timeout: greetingTimeout}); err != nil {
		return nil, err
	}
	if err := s.hello(); err != nil {
		return nil, err
	}
	if startTLS {
		if err := s.startTLS(); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// hello sends EHLO or LHLO, and records the extensions of the server. If the server refuses EHLO for good, hello
// tries HELO (RFC 5321 §3.2). If the server then hangs up, the error contains the refusal.
func (s *session) hello() error {
	hello := &command{line: "EHLO " + s.ownName, positive: "250", timeout: greetingTimeout}
	if s.target.lmtp {
		hello.line = "LHLO " + s.ownName
	}
	if err := s.conn.send(hello); err != nil {
		return err
	}

	s.extensions = map[string][]string{}
	_, lines, err := s.conn.readLines(hello)
	if refusal, _ := serverReply(err); refusal.Permanent() && !s.target.lmtp {
		hello.line = "HELO " + s.ownName
		_, err = s.conn.exchange(hello)
		if _, replied := serverReply(err); err != nil && !replied {
			return fmt.Errorf("%w after the reply to EHLO: %s", err, refusal.String())
		}
		return err
	}
	if err != nil {
		return err
	}

	for _, line := range lines[1:] { // the first line has the name of the server
		if words := strings.Fields(strings.ToUpper(line)); len(words) > 0 {
			s.extensions[words[0]] = words[1:]
		}
	}
	return nil
}

func (s *session) offers(extension string) bool {
	_, offered := s.extensions[extension]
	return offered
}

// startTLS encrypts the connection and sends EHLO again (RFC 3207). If the server does not
// offer it, startTLS returns an error only if TLS is required.
func (s *session) startTLS() error {
	required := s.target.hop.Policy() >= directory.TLSRequired
	if !s.offers("STARTTLS") {
		if required {
			return mail.Replyf(451, "4.7.4", "%s does not offer STARTTLS, but the settings for its address require TLS", s.name)
		}
		s.tls = describeClear("not offered")
		return nil
	}

	config, err := s.target.tlsConfig()
	if err != nil {
		return err
	}

	err = s.encrypt(config)
	if err != nil && required {
		return newInsecureReply(s.target, err)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errStartTLS, err)
	}
	return nil
}

// encrypt sends STARTTLS, starts TLS, and sends EHLO again. It returns an error if text follows
// the reply to STARTTLS, because that may come from an attacker.
func (s *session) encrypt(config *tls.Config) error {
	r, err := s.runDialogue("STARTTLS")
	if err != nil {
		return err
	}
	if r.Code != 220 {
		return errors.New(r.String())
	}
	if err := s.conn.checkUnasked(); err != nil {
		return err
	}
	if err := s.handshake(config); err != nil {
		return err
	}
	return s.hello()
}

// logIn authenticates by PLAIN, or by LOGIN if the server offers only that (RFC 4954). With a token, it
// uses XOAUTH2. It does so only over TLS. All errors are temporary, because the administrator can correct
// their cause, and mail must not be returned for a wrong password.
func (t *Transport) logIn(ctx context.Context, s *session) error {
	name := s.target.hop.Credential
	if !s.encrypted {
		return mail.Replyf(451, "4.7.11", "cannot log in to %s: the connection is not encrypted", s.name)
	}
	if t.Credential == nil {
		return mail.Replyf(451, "4.3.5", "cannot log in to %s: this member has no credential %q", s.name, name)
	}
	c, err := t.Credential(name, s.target.addr)
	if err != nil {
		return mail.Replyf(451, "4.3.5", "cannot log in to %s: this member has no credential %q for it: %v", s.name, name, err)
	}
	stop := s.closeWith(ctx)
	defer stop()

	var lines []string
	var encoded string // the part of the lines that contains the password
	encode := base64.StdEncoding.EncodeToString
	switch {
	case c.IsToken && !slices.Contains(s.extensions["AUTH"], "XOAUTH2"):
		return mail.Replyf(451, "4.7.0", "cannot log in to %s with a token: it does not offer AUTH XOAUTH2", s.name)
	case c.IsToken: // a server may explain its refusal in a 334 reply, which gets an empty line
		encoded = encode([]byte("user=" + c.User + "\x01auth=Bearer " + c.Password + "\x01\x01"))
		lines = []string{"AUTH XOAUTH2 " + encoded, ""}
	case slices.Contains(s.extensions["AUTH"], "PLAIN"): // RFC 4616 §2, as initial response
		encoded = encode([]byte("\x00" + c.User + "\x00" + c.Password))
		lines = []string{"AUTH PLAIN " + encoded}
	case slices.Contains(s.extensions["AUTH"], "LOGIN"): // the prompts differ between servers, but not their order
		encoded = encode([]byte(c.Password))
		lines = []string{"AUTH LOGIN", encode([]byte(c.User)), encoded}
	default:
		return mail.Replyf(451, "4.7.0", "cannot log in to %s: it offers neither AUTH PLAIN nor AUTH LOGIN", s.name)
	}

	return s.sendLogin(lines, mail.Secrets{encoded, c.Password})
}

// sendLogin sends the lines of a login. It keeps the secrets out of its error, and out of all later replies.
func (s *session) sendLogin(lines []string, secrets mail.Secrets) error {
	r, err := s.runDialogue(lines...)
	if err != nil {
		if secrets.AreQuotedIn(err.Error()) {
			return errors.New("log in: invalid reply " + mail.WithheldReply)
		}
		return fmt.Errorf("log in: %w", err)
	}

	if r.Code != 235 {
		if secrets.AreQuotedIn(r.Text) {
			r.Text = mail.WithheldReply
		}
		return mail.Replyf(451, "4.7.8", "%s rejected credential %q: %s", s.name, s.target.hop.Credential, r.String())
	}

	s.conn.secrets = secrets
	return nil
}

// runDialogue sends a command and returns the reply, whatever its code is. Each further line answers a 334 reply to
// the line before.
func (s *session) runDialogue(lines ...string) (r mail.Reply, err error) {
	for _, line := range lines {
		r, err = s.conn.exchange(&command{line: line, timeout: greetingTimeout})
		if r.Code != 334 {
			break
		}
	}
	return r, err
}

// resetCommand ends the previous transaction (RFC 5321 §4.1.1.5), because some servers refuse the
// next MAIL otherwise.
func resetCommand() *command {
	return &command{line: "RSET", positive: "250", timeout: greetingTimeout}
}

// reset sends RSET. It returns false if the server does not confirm it.
func (s *session) reset() bool {
	_, err := s.conn.exchange(resetCommand())
	return err == nil
}

// wake ends the idle time of a session. If the server has hung up or has sent something
// meanwhile, wake closes the session and returns false.
func (s *session) wake() bool {
	if s.stopListening(0) {
		s.conn.Close()
		return false
	}
	return true
}

// quit ends a session politely. It returns the replies that came before the one to QUIT,
// which alone has the code 221, and whether that one came in time. Call it only between
// transactions: while a message is sent, the server would take QUIT for text.
func (s *session) quit() (surplus []mail.Reply, complete bool) {
	defer s.conn.Close()
	end := time.Now().Add(quitTimeout)
	_ = s.conn.SetDeadline(end)
	_, _ = io.WriteString(s.conn.Conn, "QUIT\r\n") // conn.send refuses while there are unread replies
	for {
		r, err := s.conn.readReply(&command{timeout: time.Until(end)})
		if err != nil || r.Code == 221 {
			return surplus, err == nil
		}
		surplus = append(surplus, r)
	}
}

// closeWith closes the connection when ctx ends, which interrupts a command. Its result is that of context.AfterFunc.
func (s *session) closeWith(ctx context.Context) func() bool {
	return context.AfterFunc(ctx, func() { s.conn.Close() })
}
