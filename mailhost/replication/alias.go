package replication

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// Dovecot can list several names that resolve to the same directories. If each
// had its own checkpoint, their jobs would misread each other's work. One could
// remove the marker to start a merge, for example, and the other would then
// undo the changes that were about to be merged.
//
// A mailbox is therefore replicated under one name, its owner. The others are
// aliases, whose jobs only check that they still share the owner's directories.

// resolveAlias looks up the mailbox's paths if they may have changed, and sets
// or clears checkpoint.AliasOf. If it's set, the job must not sync the mailbox.
func (j *job) resolveAlias(ctx context.Context) error {
	recorded := j.checkpoint.Locations
	isUnknown := recorded[j.active].Mail == "" || j.UsesFingerprints && !j.Fingerprints.IsKnown()
	if lastOwner, _ := j.owners.Load(recorded); j.MustLocate || isUnknown || lastOwner != j.user {
		if err := j.locate(ctx); err != nil {
			return err
		}
	}

	where := j.checkpoint.Locations
	owner := j.claim(j.user, where)
	if owner != j.user {
		// Take over from an owner that has been disabled or has moved.
		path, err := j.lookupPathOf(ctx, owner)
		if err != nil && !doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
			return err
		}
		if path != where[j.active].Mail {
			j.owners.CompareAndDelete(where, owner)
			owner = j.claim(j.user, where)
		}
	}
	if owner == j.user {
		j.checkpoint.recordOwnership()
		return nil
	}

	// System accounts can share a home too, and must still fail as unusable.
	if _, err := j.readStatus(ctx, j.active, j.FolderPatterns...); err != nil {
		return err
	}
	j.checkpoint.recordAlias(owner)
	return errors.Join(j.Forget(j.user), j.save())
}

// yieldToOwner turns a name that both servers deny into an alias if another name
// has taken over its mailbox, as when an account is renamed. Its checkpoint
// would otherwise fall further behind with every change.
func (j *job) yieldToOwner(ctx context.Context, isLossAccepted bool) error {
	// The new owner starts without a checkpoint, so ours is the only record of the loss.
	if hasLoss := j.checkpoint.Inventory.Lost > 0 || j.checkpoint.isSuspended(); hasLoss && !isLossAccepted {
		return nil
	}

	current, _ := j.owners.Load(j.checkpoint.Locations)
	owner, _ := current.(string)
	if owner == "" || owner == j.user || owner == j.checkpoint.AliasOf {
		return nil
	}
	if path, err := j.lookupPathOf(ctx, owner); err != nil || path != j.checkpoint.Locations[j.active].Mail {
		return nil // the owner may be disabled too, and the next job will check again
	}

	j.checkpoint.recordAlias(owner)
	return errors.Join(j.Forget(j.user), j.save())
}

// replyWithoutMailbox completes any admin request in a job that ends early,
// with err or because the name is an alias, and returns the job's error. The
// request normally fails with err, but an admin can still accept the loss that
// keeps a former name from yielding to the new owner.
func (j *job) replyWithoutMailbox(ctx context.Context, err error) error {
	isAccepting := j.AdminRequest != nil && j.AdminRequest.Action == AcceptLoss
	if isAccepting && errors.Is(j.explainAccountError(ctx, err), errDeniedOnBoth) {
		if yieldErr := j.yieldToOwner(ctx, true /* isLossAccepted */); j.checkpoint.AliasOf != "" {
			note := "This mailbox is now replicated as " + j.checkpoint.AliasOf + ", so only the old name's record was cleared."
			return cmp.Or(j.replyToAdmin(ctx, Answer{Notes: []string{note}}, yieldErr), err)
		}
	}
	return j.replyToAdmin(ctx, Answer{}, err)
}

// lookupPathOf returns the directory of another name's INBOX on the active server.
func (j *job) lookupPathOf(ctx context.Context, user string) (string, error) {
	client := j.clientOn(j.active)
	client.User = user
	return client.LookupPath(ctx, mailbox.MailPath, "INBOX")
}

// claim returns the owner of the mailbox at the given location. user becomes
// the owner if there is none, or if its name is a better match for the path.
// That favors the user's real name, which matters for anything that Dovecot
// stores by name rather than in the home directory.
func (s *Site) claim(user string, where [2]doveadm.Location) (owner string) {
	if where[Local].Mail == "" || where[Peer].Mail == "" {
		return user
	}

	path := cmp.Or(where[Local].Home, where[Local].Mail)
	current, _ := s.owners.LoadOrStore(where, user)
	if owner = current.(string); countNameParts(path, user) <= countNameParts(path, owner) {
		return owner
	}
	s.owners.Store(where, user)
	return user
}

// countNameParts returns how many of user's local part and domain occur in path.
func countNameParts(path, user string) (count int) {
	for part := range strings.SplitSeq(user, "@") {
		if strings.Contains(path, part) {
			count++
		}
	}
	return count
}
