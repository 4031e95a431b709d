package replication

import (
	"context"
	"errors"
	"maps"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/userfiles"
)

// The passive server may not have the active server's latest messages, so after
// a failover it could reuse their UIDs. Mail clients would then mistake new
// messages for ones in their cache (RFC 9051 §2.3.1.1).
//
// To prevent this, Dovecot runs our hook before each login and delivery. The
// first time a mailbox is used in an activation, the hook performs a UID bump:
// it raises every folder's UIDNext and HighestModSeq above anything the other
// server could have used. It then writes a marker file to the user's home
// directory, which also tells the replication service that the mailbox has been
// used on that server.
//
// The service tells each server in advance which block of UIDs to use next. The
// hook therefore doesn't need to contact the other server or the cluster, and a
// failover requires no per-mailbox work.

// FirstBlock returns the number of the first UID block that side s may use in
// an activation. The two servers use alternating blocks so that they never
// collide, and later activations get higher blocks.
func FirstBlock(activation uint64, s Side) uint64 { return 2*activation + uint64(s) }

// bumpExemption returns a token that lets side s skip the UID bump for this
// mailbox after a planned switchover, and continue the other server's UID
// sequence instead. That's safe only if s had all of the other server's UIDs
// and mod-sequences at the last push. Otherwise, it returns "".
func (c *checkpoint) bumpExemption(user string, s Side) mailbox.Exemption {
	own, other := c.Folders[s], c.Folders[s.Other()]
	wasDamaged := c.needsRepair() || c.Reseeds > 0 // if so, both servers may have lost UIDs that a client has seen
	if len(own) == 0 || !own.hasSameCounters(other) || wasDamaged {
		return ""
	}

	var all []mailbox.Folder
	for name, f := range own {
		if f.HighestModSeq < other[name].HighestModSeq {
			return ""
		}
		all = append(all, mailbox.Folder{
			GUID: f.GUID, UIDValidity: f.UIDValidity, UIDNext: f.UIDNext, Messages: f.Messages, HighestModSeq: f.HighestModSeq,
		})
	}
	return mailbox.NewExemption(user, all)
}

// marker describes a mailbox's marker file on one server.
type marker struct {
	exists     bool
	block      uint64 // FirstBlock of the activation in which the mailbox was last used
	isComplete bool   // every folder was bumped, or there were none
}

// readMarker returns the mailbox's marker on side s, or the zero value if there
// is none.
func (a *account) readMarker(ctx context.Context, s Side) (marker, error) {
	found, err := a.on(s).ReadMarker(ctx)
	if found == nil {
		return marker{}, err
	}

	isComplete := found.State == userfiles.Done || found.State == userfiles.Empty // a corrupt marker counts as incomplete
	return marker{exists: true, block: found.Block, isComplete: isComplete}, err
}

// releasePassive disconnects the user from the passive server and removes the
// marker there. Any further use will create a new one.
//
// It first confirms that the server is still passive. It also saves the
// checkpoint, which will then be the only record that the mailbox was used.
func (j *job) releasePassive(ctx context.Context) error {
	if err := errors.Join(j.confirmRoles(ctx), j.save()); err != nil {
		return err
	}
	return j.on(j.passive).RemoveMarker(ctx)
}

// detectLateUse must follow releasePassive. before is the passive mailbox's
// status from the start of the attempt. Someone may have first used the mailbox
// between that reading and the marker's removal. With the marker gone, the UIDs
// bumped by that use would look like damage. So if the status has changed,
// detectLateUse schedules a merge and returns an error to force another
// attempt.
func (j *job) detectLateUse(ctx context.Context, before status) error {
	if j.checkpoint.NeedsMerge {
		return nil
	}
	now, err := j.readStatus(ctx, j.passive, j.Patterns...)
	if err != nil || maps.Equal(now, before) {
		return err
	}

	j.checkpoint.setNeedsMerge(true)
	return errors.Join(errors.New("the passive mailbox was used during the comparison"), j.save())
}

// maxStrayUses limits consecutive merges caused by logins or deliveries on the
// passive server. Beyond it, the mailbox is suspended. Each use bumps the UIDs
// there, and the merge passes the bump on to the active server. A monitoring
// program that logs in every minute would exhaust the UIDs within a week.
const maxStrayUses = 10

// readBumpState reads the active server's marker and records in the checkpoint
// whether the UIDs were bumped. isUsed means that the mailbox is known to have
// been used in this activation, so the lack of a marker counts as a missing
// bump.
func (j *job) readBumpState(ctx context.Context, isUsed bool) error {
	m, err := j.readMarker(ctx, j.active)
	j.checkpoint.recordBumpState(j.active, m, isUsed)
	return err
}

// checkUIDBump rechecks a mailbox that was used on the active server without a
// UID bump. If the bump is still missing, it returns an error, which appears in
// "mailraft status".
func (j *job) checkUIDBump(ctx context.Context) error {
	const isUsed = true // an earlier job saw that the mailbox was used
	if err := j.readBumpState(ctx, isUsed); err != nil || !j.checkpoint.IsBumpMissing {
		return err
	}
	return errors.New("mail is replicated, but the active server has not bumped its UIDs, so mail clients may miss new mail; " +
		`look for "` + doveadm.Hook + `" in that server's Dovecot log and run "mailraft dovecot setup" there`)
}
