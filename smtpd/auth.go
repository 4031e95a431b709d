package smtpd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-sasl"

	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
	"mailraft/smtpd/wire"
)

// This file lets clients log in with SMTP AUTH (RFC 4954), which gives them the right to
// send mail to domains that are not ours. Package wire conducts the dialogue. Here the
// password is checked, and clients that guess passwords are slowed down.

// Users checks passwords. Authenticate returns users.ErrDenied if the name or the
// password is wrong. Any other error means that the password could not be checked.
type Users interface {
	Authenticate(context.Context, users.Login) (users.User, error)
}

// AuthPolicy says whether clients can or must authenticate. AUTH is never offered without
// TLS.
type AuthPolicy int

// The policies.
const (
	AuthOff      AuthPolicy = iota // AUTH is not offered
	AuthMay                        // clients can authenticate, and may relay then
	AuthRequired                   // mail is rejected before AUTH
)

var authPolicies = []string{"off", "may", "required"}

// String returns the policy as in the configuration, such as may.
func (p AuthPolicy) String() string { return authPolicies[p] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *AuthPolicy) UnmarshalText(b []byte) error {
	return parseChoice(p, b, authPolicies, "an AUTH policy; must be off, may or required")
}

const (
	// authTime limits how long the check of a password can take.
	authTime = 20 * time.Second
	// deniedMax is the number of failed attempts after which a session is closed.
	deniedMax = 3
)

// mechanisms are the offered mechanisms. LOGIN is for old clients that do not support
// PLAIN.
var mechanisms = []string{sasl.Plain, sasl.Login}

// newExchange starts an authentication. A client that succeeds counts as one of our own in
// the limit on open connections (Place), so strangers cannot push it out.
func (s *Server) newExchange(c *wire.Conn, mechanism string) sasl.Server {
	cl := clientOf(c)
	cl.method = mechanism
	login := func(name, password string) error {
		err := s.authenticate(cl, name, password)
		if err == nil {
			c.Place.SetKnown()
		}
		return err
	}
	if mechanism == sasl.Login {
		return &loginExchange{login: login}
	}
	return sasl.NewPlainServer(func(identity, name, password string) error {
		// Acting for another user is not supported, and fails as a wrong password does.
		if identity != "" && identity != name {
			password, name = "", ""
		}
		return login(name, password)
	})
}

// loginExchange is the mechanism LOGIN. It was never standardised
// (draft-murchison-sasl-login): the server asks for the name, and then for the password.
type loginExchange struct {
	login func(name, password string) error
	name  *string // nil until the client has sent the name
}

// Next implements sasl.Server.
func (x *loginExchange) Next(response []byte) (challenge []byte, done bool, err error) {
	switch {
	case response == nil:
		return []byte("Username:"), false, nil
	case x.name == nil:
		x.name = new(string(response))
		return []byte("Password:"), false, nil
	}
	return nil, true, x.login(*x.name, string(response))
}

// authenticate checks a name and a password. It returns nil or a *mail.Reply:
//
//   - After too many failures from the client's address or network, the password is not checked.
//   - If the password cannot be checked, the attempt does not count against the client.
//   - A wrong name or password is counted, and the reply is delayed. The reply does not tell
//     whether the name exists. After deniedMax such failures, it closes the connection.
func (s *Server) authenticate(cl *client, name, password string) error {
	network := customerNetwork(cl.ip)
	attempt, ok := s.guesses.startAttempt(cl.network.String(), network.String(), name, time.Now())
	if !ok {
		s.stats.countAuth(authLimited)
		return reply.AuthBlocked.Reply()
	}

	ctx, cancel := context.WithTimeout(s.ctx, authTime)
	defer cancel()
	user, err := s.cfg.Users.Authenticate(ctx, users.Login{
		Name:     name,
		Password: password,
		Client:   cl.ip,
		Network:  network,
		Known:    attempt.known,
	})
	switch {
	case err == nil:
		s.guesses.recordSuccess(attempt, time.Now())
		s.stats.countAuth(authOk)
		cl.user = &user
		s.log.Info("authenticated", "session", cl.session, "remote", cl.address, "user", user.Name)
		return nil
	case !errors.Is(err, users.ErrDenied):
		s.guesses.withdrawAttempt(attempt)
		s.stats.countAuth(authAway)
		s.log.Error("cannot verify password", "session", cl.session, "error", err)
		return reply.AuthUnavailable.Reply()
	}

	s.stats.countAuth(authDenied)
	s.log.Info("authentication failed", "session", cl.session, "remote", cl.address, "user", mail.CleanText(name, heloMax))
	await.Sleep(s.ctx, time.Duration(attempt.delays)*s.cfg.GuessDelay)
	cl.denied++
	if cl.denied >= deniedMax {
		return reply.AuthDeniedRepeatedly.Reply()
	}
	return reply.AuthDenied.Reply()
}

// maySendAs reports whether the user may use address as the reverse-path. Allowed are the
// user's address, and the entries of u.Senders: an address, "@domain" or "*". Case does not matter.
func maySendAs(u *users.User, address, domain string) bool {
	own := addressOf(u, domain)
	isSame := func(s string) bool { return strings.EqualFold(mail.NormalizeAddress(s), address) }
	at := strings.LastIndexByte(address, '@') // a quoted local part may contain another "@"
	return isSame(own) || slices.ContainsFunc(u.Senders, func(s string) bool {
		isSameDomain := strings.HasPrefix(s, "@") && at >= 0 && strings.EqualFold(s, address[at:])
		return s == "*" || isSame(s) || isSameDomain
	})
}

// isOwnAddress reports whether the directory knows the sender as another address of the user.
func (s *Server) isOwnAddress(u *users.User, sender mail.Address) bool {
	own, err := mail.ParseAddress(addressOf(u, s.cfg.DefaultDomain))
	return err == nil && s.cfg.IsOwnAddress(own, sender)
}

// addressOf returns the name of a user, with domain appended if the name contains none.
func addressOf(u *users.User, domain string) string {
	if strings.Contains(u.Name, "@") {
		return u.Name
	}
	return u.Name + "@" + domain
}
