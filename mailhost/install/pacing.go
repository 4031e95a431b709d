package install

import (
	"context"
	"errors"
	"io"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
)

// Dovecot starts sessions in the order of their logins, even for clients that
// have since given up. Once that queue is longer than the clients' timeout, it
// does little else. The queue comes before our hook, so the only remedy is to
// make clients wait in HAProxy, where giving up costs nothing.

// MaxPacing is the longest period for [PaceLogins]. It must stay below the queue
// timeout in files/haproxy.cfg.
const MaxPacing = 30 * time.Minute

// PaceLogins implements "mailraft host pace-logins". It makes this server's
// HAProxy spread reconnections over period after each activation. Zero turns
// pacing off. Any change reloads HAProxy.
func PaceLogins(ctx context.Context, screen io.Writer, period time.Duration) error {
	if !hostconfig.IsConnected() {
		return errors.New(`this host is not a connected mailbox server; run "mailraft host connect" first`)
	}
	setup, err := dovecot.NewSetup(ctx, doveadm.Server{})
	if err != nil {
		return ConfigError{err}
	}
	h, err := loadHostOffline(ctx, setup)
	if err != nil {
		return err
	}

	// Save first. If the reload fails, the watchdog reports HAProxy as outdated.
	h.Screen, h.saved.PacingSeconds = screen, int(period.Seconds())
	return runSteps(h.save, h.updateProxy)
}

// PacingSeconds makes the saved setting available to HAProxy's template.
func (h *host) PacingSeconds() int { return h.saved.PacingSeconds }
