package replication

import (
	"context"
	"errors"
	"fmt"

	"mailraft/mailhost/doveadm"
)

// Dovecot tells nothing about a disabled account, so each job for it fails. This file tells that failure from those that need a repair.

// These errors mark the failure of a mailbox that no user can work with.
var (
	errDenied   = errors.New("user is unknown or disabled on both servers")
	errUnusable = errors.New("the active server rejects the user or cannot read the mailbox")
)

// markUnused adds errDenied or errUnusable to the error of a job if it applies. The active server decides, because a user who
// works there would miss mail in a failover. A user database that is down has another exit code, and proves nothing.
func (j *job) markUnused(ctx context.Context, err error) error {
	isNeverCopied := j.last.Activation == 0
	hasFirstCopyFailed := err != nil && isNeverCopied
	mayBeUnused := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) || hasFirstCopyFailed
	if !mayBeUnused {
		return err
	}

	answer := j.on(j.active).CheckUser(ctx)
	isDenied := doveadm.HasExitCode(answer, doveadm.ExitUnknownUser)
	isDeniedByPassive := doveadm.HasExitCode(j.on(j.passive).CheckUser(ctx), doveadm.ExitUnknownUser)

	switch {
	case isDenied && isDeniedByPassive:
		return fmt.Errorf("%w: %w", errDenied, err)
	case isDenied && j.last.IsOnlyOn[j.passive]:
		// The user was not deleted here, but left behind by a failover.
		return fmt.Errorf("user is unknown on the active server but has mail on the passive server; create the user on both: %w", err)
	case isDenied:
		return fmt.Errorf("%w: %w", errUnusable, err)
	case answer != nil:
		// The lookup has failed. A user may miss the mail, so the failure counts.
	case isNeverCopied && j.isUnreadable(ctx):
		return fmt.Errorf("%w: %w", errUnusable, err)
	case isDeniedByPassive:
		return fmt.Errorf("user is unknown on the passive server; create the user there too: %w", err)
	}
	return err
}

// isUnreadable reports whether the active server answers that it cannot read the mailbox, as for a system user.
func (a *account) isUnreadable(ctx context.Context) bool {
	_, err := a.readStatus(ctx, a.active, "INBOX")
	return errors.As(err, new(*doveadm.Outcome)) && ctx.Err() == nil
}
