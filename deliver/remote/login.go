package remote

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"time"

	"mailraft/deliver/oauth"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file opens sessions with next hops that have a credential, and remembers
// how each one's last login went. Providers lock an account after too many
// failed logins, so members use that record to decide who should deliver.

const (
	loginTestTimeout = 30 * time.Second

	// How long CanLogIn relies on the last login. Only a rejection outlasts
	// loginTTL, since any other failure may be a glitch at the provider.
	loginTTL          = time.Minute
	loginRejectionTTL = 10 * time.Minute
)

// Credential holds what we need to log in to an SMTP or LMTP server: a user, a
// client certificate, or both.
type Credential struct {
	User, Password string       // AUTH is skipped if User is empty
	IsToken        bool         // Password is an OAuth bearer token
	OAuth          oauth.Client // if set, it's used to obtain that token
	Mechanism      string       // the only SASL mechanism to use, in any case; empty to choose automatically
	Certificate    *tls.Certificate
}

// String omits the secrets to keep them out of logs.
func (c Credential) String() string { return "credential for " + c.User }

// GoString is like String, so that %#v omits the secrets too.
func (c Credential) GoString() string { return c.String() }

// loginRecord is the outcome of a login.
type loginRecord struct {
	inputs loginInputs
	at     time.Time
	err    error
}

// loginInputs is what a login depends on. Once that changes, its outcome says
// nothing about the next one.
type loginInputs struct {
	settings   string     // from NextHop.Settings
	credential Credential // without the Certificate pointer, which differs each time that it's loaded
	chain      string     // the contents of that certificate
}

func newLoginInputs(to target, c Credential) loginInputs {
	inputs := loginInputs{settings: to.settings.Settings(), credential: c}
	if c.Certificate != nil {
		inputs.credential.Certificate = nil
		inputs.chain = string(bytes.Join(c.Certificate.Certificate, nil))
	}
	return inputs
}

// loadCredential returns the target's credential, or the zero value if it
// doesn't need one.
func (t *Transport) loadCredential(to target) (Credential, error) {
	name := to.settings.Credential
	if name == "" {
		return Credential{}, nil
	}
	if t.Credential == nil {
		return Credential{}, mail.Replyf(451, "4.3.5", "cannot log in to %s: this member has no credential %q", to.addr, name)
	}
	c, err := t.Credential(name, to.addr)
	if err != nil {
		return Credential{}, mail.Replyf(451, "4.3.5", "cannot log in to %s with credential %q: %v", to.addr, name, err)
	}
	return c, nil
}

// loginError marks a failure to log in, as opposed to a failure to connect.
type loginError struct{ error }

func (e loginError) Unwrap() error { return e.error }

// rejectionError marks a failed login that's unlikely to succeed if repeated:
// a 5xx reply to AUTH, an oauth.RejectionError, or a credential that we can't use.
type rejectionError struct {
	error
	blamesMethod bool // another authMethod may work
}

func (e rejectionError) Unwrap() error { return e.error }

func isLoginRejected(err error) bool { return errors.As(err, new(rejectionError)) }

// openWithCredential connects to a server, logs in and records the outcome.
func (t *Transport) openWithCredential(ctx context.Context, to target) (s *session, err error) {
	c, err := t.loadCredential(to)
	if err != nil {
		return nil, rejectionError{error: err}
	}

	if c.OAuth.TokenURL != "" {
		s, err = t.openWithToken(ctx, to, c)
	} else {
		s, err = t.connectAndLogIn(ctx, to, c)
	}
	if err == nil || errors.As(err, new(loginError)) && ctx.Err() == nil {
		t.logins.Store(to.settings.Key(), loginRecord{inputs: newLoginInputs(to, c), at: time.Now(), err: err})
	}
	return s, err
}

// openWithToken logs in with a token for c.OAuth. A provider can revoke a token
// before it expires, so if it rejects an older one, we try once more with a new one.
func (t *Transport) openWithToken(ctx context.Context, to target, c Credential) (s *session, err error) {
	for range 2 {
		token, isNew, tokenErr := t.tokens.Token(ctx, c.OAuth)
		if tokenErr != nil {
			return nil, tokenError(to, tokenErr)
		}
		if token == c.Password {
			break
		}

		c.Password = token
		if s, err = t.connectAndLogIn(ctx, to, c); !isLoginRejected(err) {
			break
		}
		t.tokens.Discard(ctx, c.OAuth, token)
		if isNew {
			break
		}
	}
	return s, err
}

// tokenError converts a failure to get a token into a loginError.
func tokenError(to target, err error) error {
	reply := mail.Replyf(451, "4.7.0", "cannot log in to %s with credential %q: %v", to.addr, to.settings.Credential, err)
	if errors.As(err, new(oauth.RejectionError)) {
		return loginError{rejectionError{error: reply}}
	}
	return loginError{reply}
}

// lastLogin returns the last login to addr with its current settings and
// credential, or the zero value if there was none. It returns an error if the
// credential can't be loaded.
func (t *Transport) lastLogin(addr directory.Addr) (loginRecord, error) {
	to, err := t.target(addr)
	if err != nil {
		return loginRecord{}, nil // not a server that we log in to
	}
	c, err := t.loadCredential(to)
	stored, _ := t.logins.Load(to.settings.Key())
	if last, ok := stored.(loginRecord); ok && last.inputs == newLoginInputs(to, c) {
		return last, err
	}
	return loginRecord{}, err
}

// CheckCredential returns an error if addr needs a credential that this member
// lacks, can't read or may not use there. It doesn't contact any server.
func (t *Transport) CheckCredential(addr directory.Addr) error {
	_, err := t.lastLogin(addr)
	return err
}

// LoginFailure is like CheckCredential, but also returns the error of the last
// login to addr, unless the credential or settings have changed since. Unless
// it was a rejection, the error is forgotten after loginTTL.
func (t *Transport) LoginFailure(addr directory.Addr) error {
	last, err := t.lastLogin(addr)
	if err == nil && (isLoginRejected(last.err) || time.Since(last.at) < loginTTL) {
		return last.err
	}
	return err
}

// CanLogIn reports whether this member can log in to addr. It only tries if it
// hasn't done so recently, so calling it often can't lock the account.
func (t *Transport) CanLogIn(ctx context.Context, addr directory.Addr) bool {
	result := t.loginChecks.DoChan(string(addr.Key()), func() (any, error) {
		last, err := t.lastLogin(addr)
		ttl := loginTTL
		if isLoginRejected(last.err) {
			ttl = loginRejectionTTL
		}
		if err == nil && time.Since(last.at) < ttl {
			return nil, last.err
		}
		// Finish even if the caller gives up, so that a slow login is recorded
		// rather than repeated.
		return t.logInAndQuit(context.WithoutCancel(ctx), addr)
	})
	select {
	case r := <-result:
		return r.Err == nil
	case <-ctx.Done():
		return false
	}
}

// TestLogin opens a new session with addr, logs in if it has a credential, and
// returns a description of the session. It first requests a new token, since a
// cached one would hide a client secret that's no longer valid.
func (t *Transport) TestLogin(ctx context.Context, addr directory.Addr) (string, error) {
	// Any of these errors will recur when we log in.
	to, _ := t.target(addr)
	if c, err := t.loadCredential(to); err == nil && c.OAuth.TokenURL != "" {
		if err := t.tokens.Refresh(ctx, c.OAuth); err != nil {
			return "", tokenError(to, err)
		}
	}
	return t.logInAndQuit(ctx, addr)
}

func (t *Transport) logInAndQuit(ctx context.Context, addr directory.Addr) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTestTimeout)
	defer cancel()
	to, err := t.target(addr)
	if err != nil {
		return "", err
	}

	s, err := t.openSession(ctx, to)
	if err != nil && ctx.Err() != nil {
		return "", errors.New("timed out waiting for " + to.addr)
	}
	if err != nil {
		return "", err
	}
	s.quit()
	return s.loginDescription + " (" + s.tlsDescription + ")", nil
}
