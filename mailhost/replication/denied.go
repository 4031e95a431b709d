package replication

import (
	"context"
	"errors"
	"fmt"

	"mailraft/mailhost/doveadm"
)

// Some jobs fail only because nobody can use the mailbox. Dovecot reports a
// disabled account as an unknown user, and its user list can include Unix
// system accounts whose mailboxes it can't read. This file distinguishes those
// failures from ones that would cost a user mail after a failover.
//
// A server "denies" a user if looking up the name returns ExitUnknownUser,
// whether the account is disabled, was removed or never existed. A user
// database outage has a different exit code and doesn't count.

// These errors end a job in state Denied or Unusable, respectively, instead of
// Failed. The scheduler doesn't count Denied as a failure. It only excuses
// Unusable if the user is also missing from Dovecot's user list.
var (
	// errDeniedOnBoth means that both servers deny the user.
	errDeniedOnBoth = errors.New("user is unknown or disabled on both servers")
	// errUnusable means that the active server denies the user while the
	// passive one doesn't, or that the active server can't read a mailbox that
	// has never been synced.
	errUnusable = errors.New("the active server rejects the user or cannot read the mailbox")
)

// explainAccountError checks whether a job's error, which may be nil, is due to
// the user's account. If nobody can use the mailbox on the active server, it
// wraps err in errDeniedOnBoth or errUnusable. If the user has to be created on
// one of the servers, it adds that advice. Otherwise, it returns err unchanged.
func (j *job) explainAccountError(ctx context.Context, err error) error {
	// A system account's jobs fail with errors other than ExitUnknownUser, so
	// also investigate any failure before the first verified push. A mailbox
	// that has been pushed was once readable, so it's a real failure if it no
	// longer is.
	isNeverSynced := j.checkpoint.PushActivation == 0
	hasInitialSyncFailed := err != nil && isNeverSynced
	mayBeAccountProblem := doveadm.HasExitCode(err, doveadm.ExitUnknownUser) || hasInitialSyncFailed
	if !mayBeAccountProblem {
		return err
	}

	lookupErr := j.clientOn(j.active).CheckUser(ctx)
	isDeniedByActive := doveadm.HasExitCode(lookupErr, doveadm.ExitUnknownUser)
	isDeniedByPassive := doveadm.HasExitCode(j.clientOn(j.passive).CheckUser(ctx), doveadm.ExitUnknownUser)

	switch {
	case isDeniedByActive && isDeniedByPassive:
		return fmt.Errorf("%w: %w", errDeniedOnBoth, err)
	case isDeniedByActive && j.checkpoint.IsOnlyOn[j.passive]:
		// Only the server that's now passive has the mail (see
		// recordUnreplicated), so a failover has cut the user off from it.
		return fmt.Errorf("user is unknown on the active server but has mail on the passive server; create the user on both: %w", err)
	case isDeniedByActive:
		return fmt.Errorf("%w: %w", errUnusable, err)
	case lookupErr != nil:
		// The lookup itself failed. The user may exist, so treat this as a real
		// failure.
	case isNeverSynced && j.isUnreadable(ctx):
		return fmt.Errorf("%w: %w", errUnusable, err)
	case isDeniedByPassive:
		return fmt.Errorf("user is unknown on the passive server; create the user there too: %w", err)
	}
	return err
}

// isUnreadable reports whether doveadm fails to read INBOX on the active
// server, as it does for a system account.
func (a *mailAccess) isUnreadable(ctx context.Context) bool {
	_, err := a.readStatus(ctx, a.active, "INBOX")
	return isCommandFailure(ctx, err)
}

// isCommandFailure reports whether err is doveadm's own failure, as opposed to a
// lost connection or a canceled job.
func isCommandFailure(ctx context.Context, err error) bool {
	return errors.As(err, new(*doveadm.Outcome)) && ctx.Err() == nil
}
