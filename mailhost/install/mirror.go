package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/queuemirror"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/go-hclog"
)

// The two servers keep copies of the mail that waits in each other's Postfix. Package queuemirror does that work. This file has
// its commands.

const (
	fenceService = "mailraft-fence"

	consentSendStale = "send-stale"
	consentDiscard   = "discard-copies"
)

// openMirror returns the mirror for a command.
func (h *host) openMirror() *queuemirror.Mirror {
	log := hclog.New(&hclog.LoggerOptions{Output: h.Screen, Level: hclog.Error, DisableTime: true})
	return h.saved.NewMirror(log)
}

// onMirror calls run for a command that needs neither a member nor Dovecot.
func onMirror(ctx context.Context, o Options, run func(*host) error) (err error) {
	if system.Geteuid() != 0 {
		return errors.New("this command must be run as root")
	}
	h := &host{Options: o, ctx: ctx}
	if h.saved, err = hostconfig.ReadHost(); err != nil {
		return err
	}
	if !h.saved.HasPostfixPair() {
		return hostconfig.ErrNoPostfix
	}
	return run(h)
}

// TakeOver sends the mail that has waited in the Postfix of the other server, unless that server still sends copies.
func TakeOver(ctx context.Context, o Options) error {
	return onMirror(ctx, o, func(h *host) error {
		messages, err := h.takeOverCopies()
		if messages == 0 && err == nil {
			h.println("Nothing to take over: the other server is still running, or no mail was queued in its Postfix.")
		}
		return err
	})
}

// takeOverSpool is TakeOver for a command that gives up the other server. It can be repeated.
func (h *host) takeOverSpool() error {
	_, err := h.takeOverCopies()
	return err
}

// takeOverCopies sends the current copies, and sends or deletes the stale ones with consent. It returns the number of both.
func (h *host) takeOverCopies() (messages int, err error) {
	if !h.saved.HasMirror() || h.IsDryRun {
		return 0, nil
	}

	choice := queuemirror.SendCurrent
	var deleted int
	switch {
	case slices.Contains(h.Consents, consentSendStale):
		choice = queuemirror.SendAll
	case slices.Contains(h.Consents, consentDiscard):
		if deleted, err = h.openMirror().TakeOver(h.ctx, queuemirror.Discard); err != nil {
			return 0, err
		}
	}
	if deleted > 0 {
		h.printf("Deleted %s from the queue mirror.\n", english.Plural(deleted, "message", ""))
	}

	messages, err = h.openMirror().TakeOver(h.ctx, choice)
	isStale := errors.As(err, new(queuemirror.StaleError))
	hasFailed := err != nil && !isStale
	if messages > 0 && !hasFailed {
		h.printf("Postfix has taken over %s from the other server.\n", english.Plural(messages, "message", ""))
	}
	if isStale {
		err = fmt.Errorf("%w; to send it anyway, add --confirm %s; to delete it, add --confirm %s",
			err, consentSendStale, consentDiscard)
	}
	return deleted + messages, err
}

// SetMirror turns the copying of Postfix's mail on or off, in both directions.
func SetMirror(ctx context.Context, o Options, isOn bool) error {
	return onMirror(ctx, o, func(h *host) error {
		set := func() error {
			h.saved.IsMirrorOff = !isOn
			return h.save()
		}
		if isOn {
			return h.pauseService(set)
		}
		return h.pauseService(h.retireMirror, set)
	})
}

// enableFence lets the fence run at the next boot, if this server needs it.
func (h *host) enableFence() error {
	if h.saved.HasMirror() {
		return h.runSystemctl("enable", fenceService)
	}
	return h.runSystemctl("disable", fenceService)
}

// retireMirror deletes the copies on both servers, unless they may be the last ones. The service must be stopped.
func (h *host) retireMirror() error {
	if !h.saved.HasMirror() {
		return nil
	}

	err := h.openMirror().Retire(h.ctx)
	if errors.Is(err, queuemirror.ErrStranded) {
		return fmt.Errorf("%w; start %s on the other server, or run: mailraft host takeover-queue", err, hostconfig.Service)
	}
	return err
}

// removeMirror takes our unit and our files away from Postfix. Mail that was moved aside stays.
func (h *host) removeMirror() error {
	if dir, err := h.openMirror().FindQueue(h.ctx); err == nil {
		if left := queuemirror.RemoveOwnFiles(dir); left != "" {
			h.printf("%s contains mail that the other server has taken over; you can delete it\n", left)
		}
	}
	return h.runSystemctl("disable", "--now", fenceService)
}
