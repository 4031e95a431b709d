package replication

import (
	"context"
	"errors"
	"fmt"

	"mailraft/mailhost/doveadm"
)

// Dovecot reports a disabled account as an unknown user, so every job for one
// fails. Jobs also fail for a system account whose mailbox Dovecot can't read.
// This file distinguishes those expected failures from ones that need fixing.
//
// A server "denies" a user if looking up the name returns ExitUnknownUser. We
// can't tell from that whether the account is disabled, was removed or never
// existed. A user database outage has a different exit code and doesn't count.

// These errors wrap a job's error when nobody can be using the mailbox.
// errDenied means that both servers deny the user. errUnusable means that only
// the active server does, or that it can't read a mailbox that has never been
// synced.
var (
	errDenied   = errors.New("user is unknown or disabled on both servers")
	errUnusable = errors.New("the active server rejects the user or cannot read the mailbox")
)

// explainAccountError checks whether a job's error is due to the user's
// account. If nobody can use the mailbox on the active server, it wraps err in
// errDenied or errUnusable. If the user has to be created on one of the
// servers, it adds that advice. Otherwise, it returns err unchanged.
//
// A failure is never expected if the user can log in to the active server,
// because they would be missing mail after a failover.
func (j *job) explainAccountError(ctx context.Context, err error) error {
	isNeverCopied := j.checkpoint.Activation == 0
	hasInitialSyncFailed := err != nil && isNeverCopied
	mayBeAccountProblem := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) || hasInitialSyncFailed
	if !mayBeAccountProblem {
		return err
	}

	lookupErr := j.on(j.active).CheckUser(ctx)
	isDeniedByActive := doveadm.HasExitCode(lookupErr, doveadm.ExitUnknownUser)
	isDeniedByPassive := doveadm.HasExitCode(j.on(j.passive).CheckUser(ctx), doveadm.ExitUnknownUser)

	switch {
	case isDeniedByActive && isDeniedByPassive:
		return fmt.Errorf("%w: %w", errDenied, err)
	case isDeniedByActive && j.checkpoint.IsOnlyOn[j.passive]:
		// The user wasn't deleted from the active server. Only the other server
		// had the mail, and a failover left it behind.
		return fmt.Errorf("user is unknown on the active server but has mail on the passive server; create the user on both: %w", err)
	case isDeniedByActive:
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
