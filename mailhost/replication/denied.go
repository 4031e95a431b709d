package replication

import (
	"context"
	"errors"
	"fmt"

	"mailraft/mailhost/doveadm"
)

// Dovecot won't reveal anything about a disabled account, so every job for one
// fails. This file distinguishes those expected failures from ones that need
// fixing.

// These errors wrap a job's error when nobody can be using the mailbox.
var (
	errDenied   = errors.New("user is unknown or disabled on both servers")
	errUnusable = errors.New("the active server rejects the user or cannot read the mailbox")
)

// markUnused wraps a job's error in errDenied or errUnusable if either applies.
// That depends on the active server, because a user who can log in there would
// be missing mail after a failover. A user database outage has a different exit
// code and doesn't count.
func (j *job) markUnused(ctx context.Context, err error) error {
	isNeverCopied := j.last.Activation == 0
	hasInitialSyncFailed := err != nil && isNeverCopied
	mayBeUnused := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) || hasInitialSyncFailed
	if !mayBeUnused {
		return err
	}

	lookupErr := j.on(j.active).CheckUser(ctx)
	isDenied := doveadm.HasExitCode(lookupErr, doveadm.ExitUnknownUser)
	isDeniedByPassive := doveadm.HasExitCode(j.on(j.passive).CheckUser(ctx), doveadm.ExitUnknownUser)

	switch {
	case isDenied && isDeniedByPassive:
		return fmt.Errorf("%w: %w", errDenied, err)
	case isDenied && j.last.IsOnlyOn[j.passive]:
		// The user wasn't deleted from the active server. A failover left the
		// mail behind.
		return fmt.Errorf("user is unknown on the active server but has mail on the passive server; create the user on both: %w", err)
	case isDenied:
		return fmt.Errorf("%w: %w", errUnusable, err)
	case lookupErr != nil:
		// The lookup itself failed. The user may exist, so treat this as a real
		// failure.
	case isNeverCopied && j.isUnreadable(ctx):
		return fmt.Errorf("%w: %w", errUnusable, err)
	case isDeniedByPassive:
		return fmt.Errorf("user is unknown on the passive server; create the user there too: %w", err)
	}
	return err
}

// isUnreadable reports whether the active server responds with an error when
// asked to read INBOX, as it does for a system account.
func (a *account) isUnreadable(ctx context.Context) bool {
	_, err := a.readStatus(ctx, a.active, "INBOX")
	return errors.As(err, new(*doveadm.Outcome)) && ctx.Err() == nil
}
