package replication

import (
	"context"
	"errors"
	"maps"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/userfiles"
)

// The passive server lacks the last messages of the active one, so after a failover it would give out their UIDs again.
// Mail programs would then take new mail for the mail in their cache (RFC 9051 §2.3.1.1). Therefore Dovecot runs our hook
// before each login and delivery. At the first use of a mailbox in an activation, the hook claims it: it raises UIDNext and
// HighestModSeq of all folders above anything that the other server can have used, and leaves a marker in the user's home.
//
// The hook needs no contact with the other server or the boundary, and a failover has no work to do for each mailbox.
// The service only tells each server in advance which block of UIDs is its next one. The marker also shows the service that
// a mailbox has been used.

// FirstBlock returns the first block of UIDs that a server may use in an activation. The blocks of the two servers
// alternate, so that they never meet, and later activations have higher ones.
func FirstBlock(activation uint64, s Side) uint64 { return 2*activation + uint64(s) }

// findWaiver returns the waiver for a server, or "" unless it had all UIDs and modification sequences of the other one at the last push.
func (c *checkpoint) findWaiver(user string, s Side) mailbox.Waiver {
	next, former := c.Folders[s], c.Folders[s.Other()]
	wasDamaged := c.needsRepair() || c.Reseeds > 0 // both servers may then have lost UIDs that a mail program knows
	if len(next) == 0 || !next.hasShapeOf(former) || wasDamaged {
		return ""
	}

	var all []mailbox.Folder
	for name, f := range next {
		if f.HighestModSeq < former[name].HighestModSeq {
			return ""
		}
		all = append(all, mailbox.Folder{
			GUID: f.GUID, UIDValidity: f.UIDValidity, UIDNext: f.UIDNext, Messages: f.Messages, HighestModSeq: f.HighestModSeq,
		})
	}
	return mailbox.NewWaiver(user, all)
}

// marker is the content of the marker of a mailbox.
type marker struct {
	exists     bool
	block      uint64 // the first block of the activation in which the mailbox was last used
	isComplete bool   // all folders were raised
}

func (a *account) readMarker(ctx context.Context, s Side) (marker, error) {
	found, err := a.on(s).ReadMarker(ctx)
	if found == nil {
		return marker{}, err
	}

	isComplete := found.State == userfiles.Done || found.State == userfiles.Empty // a damaged marker counts as incomplete
	return marker{exists: true, block: found.Block, isComplete: isComplete}, err
}

// releasePassive ends the user's sessions on the passive server, and removes its marker. A further use leaves a new one.
func (j *job) releasePassive(ctx context.Context) error {
	if err := errors.Join(j.confirmRoles(ctx), j.save()); err != nil {
		return err
	}
	return j.on(j.passive).Release(ctx)
}

// noticeLateUse returns an error if the passive mailbox was first used between its status before and its release. The marker is gone
// by now, so the raised UIDs would otherwise pass for damage. The next attempt merges the mailboxes.
func (j *job) noticeLateUse(ctx context.Context, before status) error {
	if j.last.NeedsMerge {
		return nil
	}
	now, err := j.readStatus(ctx, j.passive, j.Patterns...)
	if err != nil || maps.Equal(now, before) {
		return err
	}

	j.last.noteMergeDue(true)
	return errors.Join(errors.New("the passive mailbox was used during the comparison"), j.save())
}

// strayUsesMax limits the merges in a row. Each follows a raise on the passive server, and passes it on to the active one.
// A monitoring program that logs in each minute would use up all UIDs within a week.
const strayUsesMax = 10

// readClaim records whether the active server has claimed the mailbox. isUsed says that it should have, even without a marker.
func (j *job) readClaim(ctx context.Context, isUsed bool) error {
	m, err := j.readMarker(ctx, j.active)
	j.last.noteClaim(j.active, m, isUsed)
	return err
}

// checkClaim returns an error for "mailraft status" until the active server has claimed the mailbox.
func (j *job) checkClaim(ctx context.Context) error {
	const isUsed = true // an earlier job has seen the use
	if err := j.readClaim(ctx, isUsed); err != nil || !j.last.IsUnclaimed {
		return err
	}
	return errors.New("mail is replicated, but the active server has not bumped its UIDs, so mail clients may miss new mail; " +
		`look for "` + doveadm.Hook + `" in that server's Dovecot log and run "mailraft dovecot setup" there`)
}
