package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/queuemirror"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/go-hclog"
)

// Each server keeps a mirror of the mail that is waiting in the other's Postfix
// queue. If a server is lost, the survivor "takes over" that mail by moving it
// into its own queue. Mirrored mail is stale if the mirror was out of date when
// the other server was lost, in which case it may already have been sent.
//
// This file implements the related commands. The mirroring itself is in package
// queuemirror, and runs in the mailraft-host service.

const (
	// reconcileService runs at boot, before Postfix starts. It moves aside any
	// queued mail that the other server has taken over, so that it isn't sent
	// twice.
	reconcileService = "mailraft-reconcile-queue"

	// Values for --confirm, which send or delete stale mirrored mail.
	confirmSendStale = "send-stale"
	confirmDiscard   = "discard-copies"

	holdCommand = "mailraft host takeover-queue --hold"
)

func (h *host) openMirror() *queuemirror.Mirror {
	log := hclog.New(&hclog.LoggerOptions{Output: h.Screen, Level: hclog.Error, DisableTime: true})
	return h.saved.NewMirror(log)
}

// runOnMirror calls run with a host that has only its saved settings loaded.
// Unlike runOnHost, it needs neither a member nor Dovecot.
func runOnMirror(ctx context.Context, o Options, run func(*host) error) (err error) {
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

// TakeOverQueue implements "mailraft host takeover-queue". It moves the mail
// mirrored from the other server into the local Postfix queue, unless that
// server is still updating the mirror.
func TakeOverQueue(ctx context.Context, o Options) error {
	if o.Hold && len(o.Confirmations) > 0 {
		return errors.New("--hold neither sends nor deletes mail, so it can't be combined with --confirm")
	}
	return runOnMirror(ctx, o, func(h *host) error {
		messages, err := h.takeOverMessages()
		hasReportedDiscard := h.isDiscarding() && h.saved.HasMirror()
		if messages == 0 && err == nil && !hasReportedDiscard {
			h.println("Nothing to take over: the other server is still running, or no mail was queued in its Postfix.")
		}
		return err
	})
}

// takeOverQueueIfAny is like TakeOverQueue, but prints nothing if there's no
// mail. It's for commands that give up on the other server, after which any
// mail left in the mirror would be sent, so it fails if a discard leaves some.
// It's safe to rerun.
func (h *host) takeOverQueueIfAny() error {
	left, err := h.takeOverMessages()
	if err == nil && left > 0 && h.isDiscarding() {
		return fmt.Errorf("continuing would send the mirrored mail that was kept; hold it first, or rerun without --confirm %s",
			confirmDiscard)
	}
	return err
}

func (h *host) isDiscarding() bool { return slices.Contains(h.Confirmations, confirmDiscard) }

// takeOverMessages hands the mirrored messages to Postfix. Stale ones cause an
// error, unless they're to be held or there's a --confirm value for them. A
// discard never sends anything. The result is the number of messages that were
// handed over, or that a discard has stranded in the mirror.
func (h *host) takeOverMessages() (messages int, err error) {
	if !h.saved.HasMirror() || h.IsDryRun {
		return 0, nil
	}

	mode := queuemirror.SendCurrent
	switch {
	case h.isDiscarding():
		return h.discardStaleMessages()
	case h.Hold:
		mode = queuemirror.HoldAll
	case slices.Contains(h.Confirmations, confirmSendStale):
		mode = queuemirror.SendAll
	}

	messages, err = h.openMirror().TakeOver(h.ctx, mode)
	isStale := errors.As(err, new(queuemirror.StaleError))
	// The count is only valid if there's no error other than stale mail.
	hasFailed := err != nil && !isStale
	if messages > 0 && !hasFailed {
		h.printf("Postfix has taken over %s from the other server.\n", english.Plural(messages, "message", ""))
		if h.Hold {
			h.println(`The mail is on hold, and that server may already have sent some of it. List it with "postqueue -p", ` +
				`then delete it with "postsuper -d ID" or release it with "postsuper -H ID".`)
		}
	}
	if isStale {
		err = fmt.Errorf("%w; to send it anyway, add --confirm %s; to delete it, add --confirm %s; to review it, run: %s",
			err, confirmSendStale, confirmDiscard, holdCommand)
	}
	return messages, err
}

// discardStaleMessages deletes the stale messages, says what will become of the
// others, and returns how many of those this server is going to send.
func (h *host) discardStaleMessages() (stranded int, err error) {
	deleted, err := h.openMirror().TakeOver(h.ctx, queuemirror.Discard)
	if err != nil {
		return 0, err
	}
	h.printf("Deleted %s from the queue mirror.\n", english.Plural(deleted, "stale message", ""))

	left, err := h.openMirror().Remaining()
	if left.Live > 0 {
		h.printf("The other server is running and will send its %s. To prevent that, use postsuper there.\n",
			english.Plural(left.Live, "queued message", ""))
	}
	if left.Stranded > 0 {
		wait := mail.FormatDuration(max(time.Until(left.SendAt), 0).Truncate(time.Minute))
		h.printf("Kept %s, because the mirror was current when the other server stopped and may have the only copy.\n"+
			"This mail WILL BE SENT in about %s if that server stays down, or sooner if you replace or restore it.\n"+
			"To prevent that and sort it with postsuper, run: %s\n", english.Plural(left.Stranded, "message", ""), wait, holdCommand)
	}
	return left.Stranded, err
}

// SetMirror turns Postfix queue mirroring on or off. It only changes this
// server's setting, but a server with mirroring off neither sends nor accepts
// mirrored mail. Turning it off deletes the mirrored messages, which would
// otherwise go stale.
func SetMirror(ctx context.Context, o Options, isOn bool) error {
	return runOnMirror(ctx, o, func(h *host) error {
		set := func() error {
			h.saved.IsMirrorOff = !isOn
			return h.save()
		}
		if isOn {
			return h.withHostServiceStopped(set)
		}
		return h.withHostServiceStopped(h.deleteMirroredMail, set)
	})
}

// enableReconcileIfMirroring enables reconcileService if this server has a
// queue mirror, and disables it otherwise.
func (h *host) enableReconcileIfMirroring() error {
	if h.saved.HasMirror() {
		return h.runSystemctl("enable", reconcileService)
	}
	return h.runSystemctl("disable", reconcileService)
}

// deleteMirroredMail deletes the mirrored messages on both servers. If the
// other server can't confirm that it still has the originals of the ones stored
// here, they may be the last copies, so it keeps them and returns an error.
// mailraft-host must be stopped. It doesn't check for a dry run.
func (h *host) deleteMirroredMail() error {
	if !h.saved.HasMirror() {
		return nil
	}

	err := h.openMirror().Retire(h.ctx)
	if errors.Is(err, queuemirror.ErrStranded) {
		return fmt.Errorf("%w; start %s on the other server, or run: mailraft host takeover-queue", err, hostconfig.Service)
	}
	return err
}

// uninstallMirror disables the reconcile unit and removes our files from Postfix's
// queue directory. It keeps any mail that was moved aside because the other
// server took it over.
func (h *host) uninstallMirror() error {
	if dir, err := h.openMirror().QueueDir(h.ctx); err == nil {
		if keptDir := queuemirror.RemoveOwnFiles(dir); keptDir != "" {
			h.printf("%s contains mail that the other server has taken over; you can delete it\n", keptDir)
		}
	}
	return h.runSystemctl("disable", "--now", reconcileService)
}
