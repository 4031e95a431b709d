package smtpd

import (
	"context"
	"errors"
	"time"

	"github.com/emersion/go-sasl"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
	"mailraft/smtpd/wire"
)

// This file implements SMTP AUTH (RFC 4954), which lets users log in to relay
// mail to other domains. Package wire handles the protocol exchange. Here we
// verify passwords and throttle brute-force attempts.

// Users verifies passwords. Authenticate returns users.ErrDenied if the
// username or password is wrong. Any other error means that the password
// couldn't be checked, and results in a temporary failure.
type Users interface {
	Authenticate(context.Context, users.Login) (users.User, error)
}

// AuthPolicy specifies whether a listener offers or requires authentication.
// AUTH is only ever offered over TLS.
type AuthPolicy int

// Authentication policies.
const (
	AuthOff      AuthPolicy = iota // AUTH is not offered
	AuthMay                        // AUTH is optional, and allows the client to relay
	AuthRequired                   // MAIL is rejected until the client authenticates
)

var authPolicies = []string{"off", "may", "required"}

// String returns the policy's name in the configuration file, such as "may".
func (p AuthPolicy) String() string { return authPolicies[p] }

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *AuthPolicy) UnmarshalText(b []byte) error {
	return parseChoice(p, b, authPolicies, "an AUTH policy; must be off, may or required")
}

const (
	// authTimeout limits the wait for other logins, and then the password check.
	authTimeout = 20 * time.Second
	// authRetryInterval is how often a login that's waiting for others from its
	// address or network checks whether it may start.
	authRetryInterval = 100 * time.Millisecond
	// maxSessionAuthFailures is the number of failed logins that closes a session.
	maxSessionAuthFailures = 3
)

// mechanisms lists the SASL mechanisms we offer. LOGIN is for old clients that
// don't support PLAIN.
var mechanisms = []string{sasl.Plain, sasl.Login}

// newSASLServer starts a SASL exchange. If it succeeds, the connection is
// marked as a known client. A flood of untrusted clients then can't evict it,
// unless known clients hold more connection slots than are reserved for them.
func (s *Server) newSASLServer(c *wire.Conn, mechanism string) sasl.Server {
	cl := clientOf(c)
	cl.authMechanism = mechanism
	login := func(name, password string) error {
		err := s.authenticate(cl, name, password, c.Sleep)
		if err == nil {
			c.Slot.SetKnown()
		}
		return err
	}
	if mechanism == sasl.Login {
		return &loginServer{login: login}
	}
	return sasl.NewPlainServer(func(identity, name, password string) error {
		// identity is the user that the client wants to act as (RFC 4616). We
		// don't support acting as someone else. Users always denies an empty
		// name, so this fails the same way as a wrong password.
		if identity != "" && identity != name {
			password, name = "", ""
		}
		return login(name, password)
	})
}

// loginServer implements the nonstandard LOGIN mechanism
// (draft-murchison-sasl-login), which prompts for the username and then the
// password.
type loginServer struct {
	login func(name, password string) error
	name  *string // nil until the client sends its username
}

// Next implements sasl.Server.
func (x *loginServer) Next(response []byte) (challenge []byte, done bool, err error) {
	switch {
	// The client didn't include a username in its AUTH command. Later responses
	// may be empty, but are never nil.
	case response == nil:
		return []byte("Username:"), false, nil
	case x.name == nil:
		x.name = new(string(response))
		return []byte("Password:"), false, nil
	}
	return nil, true, x.login(*x.name, string(response))
}

// authenticate verifies a username and password. It sets cl.user on success,
// and otherwise returns a *mail.Reply:
//
//   - If the client's address or network has failed too often, the password
//     isn't checked at all.
//   - If the password can't be checked, the attempt only counts as a failure if
//     it may have told the client something. See recordInconclusive.
//   - Wrong credentials count as a failure and get a delayed reply, which
//     doesn't reveal whether the user exists. After maxSessionAuthFailures of
//     these, the reply also closes the connection.
//
// sleep is the connection's [wire.Conn.Sleep].
func (s *Server) authenticate(cl *client, name, password string, sleep func(time.Duration) error) error {
	attempt, err := s.awaitAttempt(cl, name, sleep)
	if err != nil {
		return err
	}

	// A user who recently logged in from this address is counted separately, so
	// that others' guesses can't lock them out. Login.Network and Login.Known
	// likewise let Users keep those guesses from delaying other logins.
	user, err := s.checkPassword(attempt, users.Login{
		Name:     name,
		Password: password,
		Client:   cl.ip,
		Network:  surroundingNetwork(cl.ip),
		Known:    attempt.hasRecentLogin,
	})
	switch {
	case err == nil:
		s.stats.countAuth(authOK)
		cl.user = &user
		s.identifyApplication(cl, true /* mayRelay */)
		s.limitedLogins.recordLogin(cl)
		s.log.Info("authenticated", "session", cl.sessionID, "remote", cl.ipText, "user", user.Name)
		return nil
	case !errors.Is(err, users.ErrDenied):
		s.stats.countAuth(authUnavailable)
		s.log.Error("cannot verify password", "session", cl.sessionID, "error", err)
		return reply.AuthUnavailable.Reply()
	}

	// The credentials are wrong.
	s.stats.countAuth(authDenied)
	s.log.Info("authentication failed", "session", cl.sessionID, "remote", cl.ipText, "user", mail.CleanText(name, maxNameLength))
	if evicted := sleep(time.Duration(attempt.delayFactor) * s.cfg.AuthFailureDelay); evicted != nil {
		return evicted
	}
	cl.authFailures++
	if cl.authFailures >= maxSessionAuthFailures {
		return reply.AuthDeniedRepeatedly.Reply()
	}
	return reply.AuthDenied.Reply()
}

// awaitAttempt starts a login attempt, or returns a *mail.Reply. If too many
// are in progress, it waits for their results, since an application may open
// dozens of connections at once with the right password.
func (s *Server) awaitAttempt(cl *client, name string, sleep func(time.Duration) error) (attempt, error) {
	ctx, cancel := context.WithTimeout(s.ctx, authTimeout)
	defer cancel()

	for ctx.Err() == nil {
		a, err := s.authThrottle.startAttempt(cl.limitKey.String(), surroundingNetwork(cl.ip).String(), name, time.Now())
		switch err {
		case nil:
			return a, nil
		case errAuthBlocked:
			s.stats.countAuth(authLimited)
			return attempt{}, reply.AuthBlocked.Reply()
		}
		if evicted := sleep(authRetryInterval); evicted != nil {
			return attempt{}, evicted
		}
	}
	s.stats.countAuth(authLimited)
	return attempt{}, reply.AuthUnavailable.Reply()
}

// checkPassword verifies login, records the result and ends the attempt.
func (s *Server) checkPassword(a attempt, login users.Login) (users.User, error) {
	defer s.authThrottle.endAttempt(a)

	// The check needs the full timeout, however long the attempt has waited.
	// Dovecot takes up to 17 seconds to reject a password.
	ctx, cancel := context.WithTimeout(s.ctx, authTimeout)
	defer cancel()

	user, err := s.cfg.Users.Authenticate(ctx, login)
	s.authOutage.record(login.Name, err)
	switch {
	case err == nil:
		s.authThrottle.recordSuccess(a, time.Now())
	case errors.Is(err, users.ErrDenied):
		s.authThrottle.recordFailure(a, time.Now())
	case errors.Is(err, users.ErrInconclusive):
		s.authThrottle.recordInconclusive(a, login.Password, time.Now())
	}
	return user, err
}
