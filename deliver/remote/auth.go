package remote

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/smtp"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// This file chooses a SASL mechanism and runs the AUTH exchange (RFC 4954). If a
// server can't handle one way of logging in, we try the next. We never do that
// after a reply that may blame the password, since it could lock the account.

// authMethod is a way to log in.
type authMethod struct {
	mechanism       string
	usesToken       bool
	initialResponse bool // send the first response as part of the command, if it fits
}

// authMethods is in order of preference. CRAM-MD5 comes last because servers
// often offer it even for accounts whose stored password hash rules it out.
var authMethods = []authMethod{
	{mechanism: "PLAIN", initialResponse: true},
	{mechanism: "LOGIN"},
	{mechanism: "PLAIN"},
	{mechanism: "CRAM-MD5"},
	{mechanism: "XOAUTH2", usesToken: true, initialResponse: true},
	{mechanism: "XOAUTH2", usesToken: true},
	{mechanism: "OAUTHBEARER", usesToken: true},
}

const (
	maxCommandLine   = 512 // bytes, including CRLF (RFC 5321 §4.5.3.1.4)
	refusedMethodTTL = time.Hour
)

// Mechanisms returns the SASL mechanisms that c can use, in alphabetical order.
func (c Credential) Mechanisms() (names []string) {
	for _, m := range c.methods() {
		names = append(names, m.mechanism)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (c Credential) methods() []authMethod {
	return slices.DeleteFunc(slices.Clone(authMethods), func(m authMethod) bool {
		return m.usesToken != c.IsToken || c.Mechanism != "" && !strings.EqualFold(c.Mechanism, m.mechanism)
	})
}

// quirk returns the quirk of a server that refuses m.
func (m authMethod) quirk() quirk {
	return quirk(fmt.Sprintf("refuses %s, initial response %t", m.mechanism, m.initialResponse))
}

// connectAndLogIn opens a session that's logged in with c. Each method gets a
// new connection, because a server may hang up after refusing one.
func (t *Transport) connectAndLogIn(ctx context.Context, to target, c Credential) (*session, error) {
	var preferred, refused []authMethod
	for _, m := range c.methods() {
		if t.quirks.has(to, m.quirk()) {
			refused = append(refused, m)
		} else {
			preferred = append(preferred, m)
		}
	}

	for methods := append(preferred, refused...); ; methods = methods[1:] {
		s, err := t.connect(ctx, to, tlsMode{startTLS: true, cert: c.Certificate})
		if err != nil {
			return nil, err
		}

		methods = slices.DeleteFunc(methods, func(m authMethod) bool { return !slices.Contains(s.extensions["AUTH"], m.mechanism) })
		if err = s.logIn(ctx, c, methods); err == nil {
			return s, nil
		}
		s.conn.Close()

		// A hangup has too many other causes to try again at once. And if every
		// method has been refused before, they're probably not the problem.
		rejection, _ := errors.AsType[rejectionError](err)
		hasHungUp := errors.Is(err, io.EOF) && len(methods) > 0
		mayRetry := rejection.blamesMethod && len(methods) > 1 && !t.quirks.has(to, methods[0].quirk())
		if rejection.blamesMethod || hasHungUp {
			t.quirks.add(to, methods[0].quirk(), refusedMethodTTL)
		}
		if !mayRetry {
			return nil, loginError{err}
		}
	}
}

// logIn authenticates with the first of methods. A credential without a user
// relies on its client certificate instead. It requires TLS. All errors are
// temporary, because a problem such as a wrong password is for the administrator
// to fix and shouldn't bounce mail. They contain no secrets, which are also
// redacted from all later replies.
func (s *session) logIn(ctx context.Context, c Credential, methods []authMethod) error {
	if !s.encrypted {
		return mail.Replyf(451, "4.7.11", "cannot log in to %s: the connection is not encrypted", s.serverName)
	}
	if c.User == "" {
		if !s.sentClientCert {
			return mail.Replyf(451, "4.7.0", "cannot log in to %s: it did not ask for a client certificate", s.serverName)
		}
		s.loginDescription = "presented the client certificate"
		return nil
	}
	if len(methods) == 0 {
		wanted := strings.Join(c.Mechanisms(), " or ")
		return mail.Replyf(451, "4.7.0", "cannot log in to %s: it does not offer AUTH %s", s.serverName, wanted)
	}

	s.loginDescription = "logged in as " + c.User
	stop := s.closeOnCancel(ctx)
	defer stop()

	r, encoded, err := s.authenticate(c, methods[0])
	secrets := mail.Secrets{encoded, c.Password}
	if err != nil {
		if secrets.AppearIn(err.Error()) {
			return errors.New("log in: invalid reply " + mail.WithheldReply)
		}
		return fmt.Errorf("log in with AUTH %s: %w", methods[0].mechanism, err)
	}

	if r.Code != 235 {
		if secrets.AppearIn(r.Text) {
			r.Text = mail.WithheldReply
		}
		err := mail.Replyf(451, "4.7.8", "%s rejected credential %q with AUTH %s: %s",
			s.serverName, s.target.settings.Credential, methods[0].mechanism, r.String())
		if r.Permanent() {
			return rejectionError{error: err, blamesMethod: blamesMethod(r, methods[0])}
		}
		return err
	}

	s.conn.secrets = secrets
	return nil
}

// blamesMethod reports whether r, the reply to m, says that the server didn't
// understand us, rather than that it checked the password.
func blamesMethod(r mail.Reply, m authMethod) bool {
	switch r.Code {
	case 500, 501: // these can mean a wrong password too, unless the command's syntax was unusual
		return m.initialResponse && !strings.HasPrefix(r.Enhanced, "5.7.")
	case 502, 504:
		return r.Enhanced != "5.7.8"
	}
	return false
}

// authenticate runs one AUTH exchange. It returns the last reply, and the base64
// text that contained the password.
func (s *session) authenticate(c Credential, m authMethod) (r mail.Reply, encoded string, err error) {
	command := "AUTH " + m.mechanism
	_, encoded = c.responses(m.mechanism, "" /* challenge */)
	isInline := m.initialResponse && len(command+" "+encoded+"\r\n") <= maxCommandLine
	if isInline {
		command += " " + encoded
	}
	if r, err = s.runDialogue(command); r.Code != 334 {
		return r, encoded, err
	}

	// After an initial response, a challenge means that the server ignored it, so
	// we repeat it. The exception is the one that explains why a token is invalid.
	lines, encoded := c.responses(m.mechanism, r.Text)
	if isInline && m.usesToken && r.Text != "" {
		lines = lines[1:]
	}
	r, err = s.runDialogue(lines...)
	return r, encoded, err
}

// responses returns the lines that answer the server's challenges, given the
// first of those. secret is the line that contains the password.
func (c Credential) responses(mechanism, challenge string) (lines []string, secret string) {
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	bearer := "\x01auth=Bearer " + c.Password + "\x01\x01"
	switch mechanism {
	case "LOGIN": // the prompts vary between servers, but their order doesn't
		secret = encode(c.Password)
		return []string{encode(c.User), secret}, secret
	case "XOAUTH2": // on failure, the server sends a 334 and expects an empty line in response
		secret = encode("user=" + c.User + bearer)
		return []string{secret, ""}, secret
	case "OAUTHBEARER": // RFC 7628 §3.1 and §3.2.3
		secret = encode("n,a=" + strings.NewReplacer("=", "=3D", ",", "=2C").Replace(c.User) + "," + bearer)
		return []string{secret, encode("\x01")}, secret
	case "CRAM-MD5": // RFC 2195; if the challenge is malformed, the server will reject our answer
		decoded, _ := base64.StdEncoding.DecodeString(challenge)
		digest, _ := smtp.CRAMMD5Auth(c.User, c.Password).Next(decoded, true /* more */)
		secret = encode(string(digest))
	default: // PLAIN (RFC 4616 §2)
		secret = encode("\x00" + c.User + "\x00" + c.Password)
	}
	return []string{secret}, secret
}
