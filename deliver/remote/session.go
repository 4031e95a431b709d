package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file sets up and tears down sessions: greeting, EHLO, STARTTLS and QUIT.
// If a connection can't meet the security requirements in target.settings, we
// don't use it. No failure to open a session bounces mail, not even a 5xx
// greeting: delivery.failUnreachable defers the recipients.

// session is a connection that's ready for MAIL. It has completed EHLO, along
// with any TLS and authentication that the target requires.
type session struct {
	conn           *conn
	extensions     map[string][]string // EHLO keywords and their parameters, in uppercase
	target         target
	serverName     string // for replies and logs
	helloName      string // our name in EHLO
	opened         time.Time
	encrypted      bool
	tlsDescription string // TLS version and cipher, or why TLS wasn't used
	transactions   int    // number started so far
	lastAccepted   int    // value of transactions when an SMTP server last accepted a message, or 0
	rejections     int    // recipients rejected in VerifyRecipient
	// firstRefusal holds the codes of a refusal in the first transaction, which
	// no earlier message can have caused. See account.go.
	firstRefusal mail.Reply

	sentClientCert   bool
	loginDescription string // how we logged in

	// Set while the session is in the pool.
	idleTimer *time.Timer
	// stopWatching ends conn.watchForInput after waiting up to grace, and
	// reports whether the server spoke or hung up.
	stopWatching func(grace time.Duration) bool
}

// setupError wraps an error in the greeting, EHLO or TLS negotiation. It
// records which of the server's addresses accepted the connection, so that the
// caller can try the others.
type setupError struct {
	error
	peer netip.Addr
}

func (e setupError) Unwrap() error { return e.error }

// peerOf returns c's remote IP address. For a Unix socket it returns the zero
// value, since AddrPort accepts a nil receiver.
func peerOf(c net.Conn) netip.Addr {
	tcp, _ := c.RemoteAddr().(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap()
}

// openSession connects to a server and logs in if the target has a credential.
func (t *Transport) openSession(ctx context.Context, to target) (*session, error) {
	switch policy := to.settings.Policy(); {
	case to.settings.Credential != "":
		return t.openWithCredential(ctx, to)
	case policy == directory.TLSMay:
		return t.connectOpportunistically(ctx, to)
	default:
		return t.connect(ctx, to, tlsMode{startTLS: policy >= directory.TLSRequired})
	}
}

// connectOnce dials the server, reads the greeting, sends EHLO and negotiates TLS.
func (t *Transport) connectOnce(ctx context.Context, to target, mode tlsMode) (_ *session, err error) {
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
			err = setupError{error: err, peer: peerOf(raw)}
		}
	}()

	s := &session{
		conn:             &conn{Conn: raw},
		target:           to,
		serverName:       to.serverName(raw),
		helloName:        cmp.Or(to.settings.HELOName, t.Host),
		opened:           time.Now(),
		tlsDescription:   describePlaintext("off"),
		loginDescription: "connected without logging in",
	}
	if to.settings.Address.ImplicitTLS() {
		if err := s.handshake(ctx, mode); err != nil {
			return nil, err
		}
	}
	if _, err := s.conn.readReply(&command{wantCode: "220", timeout: greetingTimeout}); err != nil {
		return nil, err
	}
	if err := s.hello(); err != nil {
		return nil, err
	}
	if mode.startTLS && !s.encrypted {
		if err := s.startTLS(ctx, mode); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// hello sends EHLO or LHLO and records the server's extensions. If EHLO is
// permanently rejected, it falls back to HELO (RFC 5321 §3.2). If the server
// hangs up at that point, the error quotes the EHLO rejection.
func (s *session) hello() error {
	hello := &command{line: "EHLO " + s.helloName, wantCode: "250", timeout: greetingTimeout}
	if s.target.lmtp {
		hello.line = "LHLO " + s.helloName
	}
	if err := s.conn.send(hello); err != nil {
		return err
	}

	s.extensions = map[string][]string{}
	_, lines, err := s.conn.readLines(hello)
	if rejection, _ := serverReply(err); rejection.Permanent() && !s.target.lmtp {
		hello.line = "HELO " + s.helloName
		_, err = s.conn.exchange(hello)
		if _, replied := serverReply(err); err != nil && !replied {
			return fmt.Errorf("%w after the reply to EHLO: %s", err, rejection.String())
		}
		return err
	}
	if err != nil {
		return err
	}

	for _, line := range lines[1:] { // the first line is the server's name
		// Servers may list mechanisms in the older form AUTH=LOGIN, or in both forms.
		line = strings.Replace(strings.ToUpper(line), "AUTH=", "AUTH ", 1)
		if words := strings.Fields(line); len(words) > 0 {
			s.extensions[words[0]] = append(s.extensions[words[0]], words[1:]...)
		}
	}
	return nil
}

func (s *session) offers(extension string) bool {
	_, offered := s.extensions[extension]
	return offered
}

// startTLS upgrades the connection to TLS (RFC 3207) and repeats EHLO. A server
// that doesn't offer STARTTLS is an error only if TLS is required.
func (s *session) startTLS(ctx context.Context, mode tlsMode) error {
	if !s.offers("STARTTLS") {
		if s.target.settings.Policy() >= directory.TLSRequired {
			return mail.Replyf(451, "4.7.4", "%s does not offer STARTTLS, but the settings for its address require TLS", s.serverName)
		}
		s.tlsDescription = describePlaintext("not offered")
		return nil
	}

	if err := s.requestTLS(); err != nil {
		return newTLSError(s.target, err)
	}
	if err := s.handshake(ctx, mode); err != nil {
		return err
	}
	if err := s.hello(); err != nil {
		return newTLSError(s.target, err)
	}
	return nil
}

// requestTLS sends STARTTLS. It fails if any plaintext follows the reply, since
// an attacker could have injected it.
func (s *session) requestTLS() error {
	r, err := s.runDialogue("STARTTLS")
	if err != nil {
		return err
	}
	if r.Code != 220 {
		return errors.New(r.String())
	}
	return s.conn.checkUnsolicited()
}

// runDialogue sends lines[0] as a command, and each further line in response to
// a 334 challenge. It returns the last reply. A rejection isn't an error,
// because a command with no wantCode accepts any reply.
func (s *session) runDialogue(lines ...string) (r mail.Reply, err error) {
	for _, line := range lines {
		r, err = s.conn.exchange(&command{line: line, timeout: greetingTimeout})
		if r.Code != 334 {
			break
		}
	}
	return r, err
}

// resetCommand returns an RSET command (RFC 5321 §4.1.1.5). We send one between
// transactions because some servers reject the next MAIL otherwise.
func resetCommand() *command {
	return &command{line: "RSET", wantCode: "250", timeout: greetingTimeout}
}

func (s *session) reset() bool {
	_, err := s.conn.exchange(resetCommand())
	return err == nil
}

// wakeOrClose prepares an idle session for use. If the server hung up or sent
// anything while it was idle, it closes the session and returns false.
func (s *session) wakeOrClose() bool {
	if s.stopWatching(0 /* grace */) {
		s.conn.Close()
		return false
	}
	return true
}

// quit sends QUIT and closes the connection. It returns any replies that
// preceded the 221, which reveal that the server sent more than we expected,
// and an error if the 221 didn't arrive in time. Only call it between
// transactions. In the middle of a message, the server would treat QUIT as
// content.
func (s *session) quit() (surplus []mail.Reply, _ error) {
	defer s.conn.Close()
	end := time.Now().Add(quitTimeout)
	_ = s.conn.SetDeadline(end)
	_, _ = io.WriteString(s.conn.Conn, "QUIT\r\n") // bypass conn.send, which fails if there are unread replies
	for {
		r, err := s.conn.readReply(&command{timeout: time.Until(end)})
		if err != nil || r.Code == 221 {
			return surplus, err
		}
		surplus = append(surplus, r)
	}
}

// closeOnCancel closes the connection when ctx is done, interrupting any
// command in progress. It returns the stop function from context.AfterFunc.
func (s *session) closeOnCancel(ctx context.Context) func() bool {
	return context.AfterFunc(ctx, func() { s.conn.Close() })
}
