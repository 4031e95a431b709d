package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"mailraft/internal/directory"
)

// Probe implements deliver.Prober. It checks that the server at addr is ready
// for mail without sending any, so that health checks can detect a dead server
// even when there's no traffic.
//
// Probe connects, waits for the greeting, and sends LHLO (RFC 2033 §4.1) or
// EHLO (RFC 5321 §4.1.1.1). It only uses STARTTLS if TLS is required, since
// deliveries would otherwise fall back to plaintext anyway.
//
// To avoid filling the server's log with connections, Probe keeps the session
// in the idle pool. For the next minute, probes just send NOOP on it. They
// reconnect sooner if NOOP fails or a delivery runs into trouble.
func (t *Transport) Probe(ctx context.Context, addr directory.Addr) error {
	to, err := t.target(addr)
	if err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	to.isProbe = true
	// isProbe keeps these sessions apart from delivery sessions in the pool.
	s := t.takeIdle(to)
	if s == nil || !s.wakeOrClose() || !s.recheckOrClose(ctx) {
		// The server may require a client certificate for TLS. An unusable
		// credential is this member's problem, so it mustn't fail a health check.
		// Without one, we skip STARTTLS. With implicit TLS, we have to settle for
		// a server that's alive enough to turn us away.
		c, loadErr := t.loadCredential(to)
		startTLS := to.settings.Policy() >= directory.TLSRequired && loadErr == nil
		s, err = t.connect(ctx, to, tlsMode{startTLS: startTLS, cert: c.Certificate})
		if loadErr != nil && isTLSAlert(cmp.Or(handshakeFailure(err), err)) {
			return nil
		}
	}
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("timed out waiting for a reply: %w", err)
		}
		return fmt.Errorf("probe %s: %w", addr, err)
	}
	t.putIdle(s)
	return nil
}

// isTLSAlert reports whether the server ended the connection with a TLS alert.
// crypto/tls doesn't export the alert's own type.
func isTLSAlert(err error) bool {
	opErr, ok := errors.AsType[*net.OpError](err)
	return ok && opErr.Op == "remote error"
}

// recheckOrClose reports whether s, left over from an earlier probe, is still fresh
// and responds to NOOP. If not, it closes s.
func (s *session) recheckOrClose(ctx context.Context) bool {
	if time.Since(s.opened) >= probeSessionTTL {
		go s.quit() // don't let a slow reply use up the probe's time
		return false
	}
	stop := s.closeOnCancel(ctx)
	_, err := s.conn.exchange(&command{line: "NOOP", wantCode: "250", timeout: greetingTimeout})
	// stop returns false if ctx has already triggered the close.
	if !stop() || err != nil {
		s.conn.Close()
		return false
	}
	return true
}

// expireProbeSessions forces the server's next probe onto a new connection, by
// making the pooled probe sessions look too old to reuse. It's called when a
// delivery runs into trouble, because a server can keep serving existing
// connections while refusing new ones. Probes can overlap, so there may be
// several sessions.
func (t *Transport) expireProbeSessions(to target) {
	to.isProbe = true
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.idle[to.key()] {
		s.opened = time.Time{}
	}
}
