package remote

import (
	"context"
	"fmt"
	"time"

	"mailraft/internal/directory"
)

// Probe checks whether a server could take mail now, without sending any, so that health checks
// notice a dead server even while no mail flows. It implements deliver.Prober.
//
// Probe opens a connection, waits for the greeting, and sends LHLO (RFC 2033 §4.1) or EHLO
// (RFC 5321 §4.1.1.1). It tries TLS only if that is required, because otherwise mail is delivered
// without it, too. Servers log each connection. So for probeLife, further probes only send NOOP on
// this connection, unless that fails or a delivery has trouble (see distrustProbe).
func (t *Transport) Probe(ctx context.Context, addr string) error {
	to, err := t.target(addr)
	if err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	to.isProbe = true
	s := t.takeIdle(to)
	if s == nil || !s.wake() || !s.confirm(ctx) {
		s, err = t.connect(ctx, to, to.hop.Policy() >= directory.TLSRequired && !to.hop.Implicit())
	}
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("timed out waiting for a reply: %w", err)
		}
		return fmt.Errorf("probe %s: %w", addr, err)
	}
	t.keepSession(s)
	return nil
}

// confirm reports whether the session of an earlier probe still proves that its server works. Otherwise it closes the session.
func (s *session) confirm(ctx context.Context) bool {
	if time.Since(s.opened) >= probeLife {
		go s.quit() // a slow reply must not use up the time of the probe
		return false
	}
	stop := s.closeWith(ctx)
	_, err := s.conn.exchange(&command{line: "NOOP", positive: "250", timeout: greetingTimeout})
	if !stop() || err != nil {
		s.conn.Close()
		return false
	}
	return true
}

// distrustProbe makes the next probe of a server open a new connection. A server may serve its old connections while it
// refuses new ones. There can be several idle sessions, because probes may overlap.
func (t *Transport) distrustProbe(to target) {
	to.isProbe = true
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.idle[to] {
		s.opened = time.Time{}
	}
}
