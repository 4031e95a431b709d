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

// These errors wrap a job's error when nobody can be using the mailbox, so that
// the job ends in state Denied or Unusable instead of Failed.
var (
	// errDeniedOnBoth means that both servers deny the user.
	errDeniedOnBoth = errors.New("user is unknown or disabled on both servers")
	// errUnusable means that the active server denies the user while the
	// passive one doesn't, or that the active server can't read a mailbox that
	// has never been synced.
	errUnusable = errors.New("the active server rejects the user or cannot read the mailbox")
)

// explainAccountError checks whether a job's error is due to the user's
// account. If nobody can use the mailbox on the active server, it wraps err in
// errDeniedOnBoth or errUnusable. If the user has to be created on one of the
// servers, it adds that advice. Otherwise, it returns err unchanged.
//
// If the user can use the mailbox on the active server, the failure always
// needs fixing, because they would be missing mail after a failover.
func (j *job) explainAccountError(ctx context.Context, err error) error {
	// PushActivation is zero until the first verified push.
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
		// An earlier job, run while the now passive server was active, recorded
		// that only that server has the mail. A failover has since cut the user
		// off from it, and that needs fixing.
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
// server, as it does for a system account. Only the command's own failure (a
// *doveadm.Outcome) counts, not a lost connection.
func (a *mailAccess) isUnreadable(ctx context.Context) bool {
	_, err := a.readStatus(ctx, a.active, "INBOX")
	return errors.As(err, new(*doveadm.Outcome)) && ctx.Err() == nil
}
