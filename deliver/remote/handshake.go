package remote

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file decides what to try after a TLS handshake fails. Go's default
// ClientHello takes two packets because of its post-quantum key share, which
// some firewalls can't handle, and it omits the parameters that old servers
// need. We therefore reconnect with a compatible one (see makeCompatible).

// tlsMode is how one connection attempt uses TLS.
type tlsMode struct {
	startTLS   bool             // send STARTTLS; has no effect on implicit TLS
	cert       *tls.Certificate // presented if the server asks for one; may be nil
	compatible bool             // send the compatible ClientHello
}

const (
	quirkDefaultHello quirk = "fails with the default ClientHello"
	quirkTLSHangs     quirk = "hangs with either ClientHello"

	defaultHelloTTL = time.Hour
	tlsHangsTTL     = 5 * time.Minute // short, because opportunistic TLS is off in the meantime

	// These apply to a handshake that has something to fall back to.
	defaultHandshakeTimeout       = 10 * time.Second
	opportunisticHandshakeTimeout = 30 * time.Second
)

// connect is like connectOnce, but falls back to the compatible ClientHello.
func (t *Transport) connect(ctx context.Context, to target, mode tlsMode) (*session, error) {
	mode.compatible = t.quirks.has(to, quirkDefaultHello)
	s, err := t.connectOnce(ctx, to, mode)
	cause := handshakeFailure(err)
	if cause == nil || mode.compatible || ctx.Err() != nil || errors.As(cause, new(*tls.CertificateVerificationError)) {
		return s, err
	}

	mode.compatible = true
	s, err = t.connectOnce(ctx, to, mode)
	// Remember a timeout even if the second attempt failed too. The server may
	// just be slow, and a health check then needs all of its time for one attempt.
	if err == nil || errors.Is(cause, os.ErrDeadlineExceeded) {
		t.quirks.add(to, quirkDefaultHello, defaultHelloTTL)
	}
	return s, err
}

// connectOpportunistically is like connect, but reconnects in plaintext if
// STARTTLS fails (RFC 7435).
func (t *Transport) connectOpportunistically(ctx context.Context, to target) (*session, error) {
	reason := "STARTTLS timed out recently"
	if !t.quirks.has(to, quirkTLSHangs) {
		s, err := t.connect(ctx, to, tlsMode{startTLS: true})
		if !errors.As(err, new(tlsError)) {
			return s, err
		}
		if errors.Is(handshakeFailure(err), os.ErrDeadlineExceeded) {
			t.quirks.add(to, quirkTLSHangs, tlsHangsTTL)
		}
		reason = err.Error()
	}

	s, err := t.connectOnce(ctx, to, tlsMode{})
	if err == nil {
		s.tlsDescription = describePlaintext(reason)
	}
	return s, err
}

// handshakeTimeout returns how long a handshake may take. Unless it's the last
// resort, it leaves half of ctx's time for the next attempt.
func (m tlsMode) handshakeTimeout(ctx context.Context, policy directory.TLSPolicy) time.Duration {
	timeout := defaultHandshakeTimeout
	if m.compatible {
		if policy >= directory.TLSRequired {
			return greetingTimeout
		}
		timeout = opportunisticHandshakeTimeout
	}
	if deadline, ok := ctx.Deadline(); ok {
		return min(timeout, time.Until(deadline)/2)
	}
	return timeout
}

// tlsError is a failure to start TLS. If the policy requires TLS, it wraps a
// temporary *mail.Reply.
type tlsError struct {
	error
	handshake error // from crypto/tls; nil if a step other than the handshake failed
}

func (e tlsError) Unwrap() error { return e.error }

func newTLSError(to target, err error) tlsError {
	if policy := to.settings.Policy(); policy >= directory.TLSRequired {
		return tlsError{error: mail.Replyf(451, "4.7.5", "cannot connect to %s with tls=%s: %v", to.addr, policy, err)}
	}
	return tlsError{error: fmt.Errorf("STARTTLS failed: %w", err)}
}

// handshakeFailure returns the cause of err if it's a failed handshake, and nil
// otherwise.
func handshakeFailure(err error) error {
	e, _ := errors.AsType[tlsError](err)
	return e.handshake
}
