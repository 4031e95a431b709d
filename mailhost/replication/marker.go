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
// UIDs are divided into numbered blocks of 65,536, and a bump moves a folder to
// the start of a higher block. The service tells each server in advance which
// blocks it may use. The hook therefore doesn't need to contact the other
// server or the cluster, and a failover requires no per-mailbox work.

// FirstBlock returns the number of the lowest UID block that side s may use in
// an activation. Local (0) always means the server that runs the scheduler. It
// uses the even blocks and Peer (1) the odd ones, so they never collide. Later
// activations start at higher blocks.
func FirstBlock(activation uint64, s Side) uint64 { return 2*activation + uint64(s) }

// bumpExemption returns a token that lets side s skip the UID bump for this
// mailbox after a planned switchover, and continue the other server's UID
// sequence instead. That's safe only if s had all of the other server's UIDs
// and mod-sequences at the last push. Otherwise, it returns "".
//
// The token is a hash of the folders' counters. The hook recomputes it, so it's
// only valid while the folders are unchanged.
func (c *checkpoint) bumpExemption(user string, s Side) mailbox.Exemption {
	own, other := c.Folders[s], c.Folders[s.Other()]
	// After damage, both servers may have lost UIDs that a client has seen.
	wasDamaged := c.needsRepair() || c.Reseeds > 0
	if len(own) == 0 || !own.equalIgnoringModSeq(other) || wasDamaged || c.hasUnpushedBump() {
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

// postponeComparison reports whether UID bumps are all that has happened to the
// mailbox since the last push, and if so, records that it's in sync. f is the
// current status. After a failover, this saves listing and pushing the mailbox
// of every user who has merely logged in.
//
// Call it only before an activation's first push. It doesn't advance the
// checkpoint's Folders or PushActivation, so the next real change or the daily
// scan still compares all messages with the state from before the bump. If the
// roles have swapped by then, a merge carries the bump over, unless it's
// obsolete (see hasOnlyObsoleteBump).
func (j *job) postponeComparison(ctx context.Context, f statusBySide) bool {
	c := j.checkpoint
	hasProblem := j.isRetry || c.IsPushDue || c.needsRepair() || !c.Folders[Local].equalIgnoringModSeq(c.Folders[Peer])
	isUpkeepDue := j.isScanDue() || j.isTidyingDue() || c.HasStaleSubscriptions || j.subscriptions != c.Subscribed
	if hasProblem || isUpkeepDue || !maps.Equal(f[j.passive], c.inSyncStatus(j.passive)) {
		return false
	}

	switch {
	case f[j.active].isBumpOf(c.Folders[j.active], FirstBlock(j.activation, j.active)):
		c.recordBumpOnly(j.active, f[j.active])
	case !c.hasUnpushedBump() || !maps.Equal(f[j.active], c.inSyncStatus(j.active)):
		return false
	}
	c.recordUnchanged(j.active, j.Began, j.confirmFingerprints(ctx, j.Fingerprints))
	return true
}

// isBumpOf reports whether now differs from prev only by a bump of every folder
// to the given block. A bump keeps the low 32 bits of HighestModSeq, so they
// reveal a change or a rollback, whether it came before the bump or after it.
//
// A folder that skipped to a later block doesn't qualify. Unless that bump is
// pushed, the other server's next one could land below it.
func (now status) isBumpOf(prev status, block uint64) bool {
	return len(now) > 0 && maps.EqualFunc(now, prev, func(f, old folder) bool {
		bumped := old
		bumped.UIDNext, bumped.HighestModSeq = number(block*uidBlock), number(block<<32)+old.HighestModSeq%(1<<32)
		return f == bumped && f.UIDNext > old.UIDNext && f.HighestModSeq > old.HighestModSeq
	})
}

func (c *checkpoint) hasUnpushedBump() bool { return c.Bumped[Local] != nil || c.Bumped[Peer] != nil }

// hasOnlyObsoleteBump reports whether the passive mailbox's only change is a
// postponed bump that the active server has since overtaken. f is the current
// status. A merge would then have nothing to carry over, and could bring back
// the mail of a folder that the user has deleted and recreated.
func (c *checkpoint) hasOnlyObsoleteBump(f statusBySide, passive Side) bool {
	bumped := c.Bumped[passive]
	return bumped != nil && maps.Equal(f[passive], bumped) && !f[passive.Other()].isBehind(bumped)
}

// hasGoneBackward reports whether now, the status of server s, is behind the last
// push or a later bump. The marker can outlive a lost bump, so the hook wouldn't
// repeat it. Only the bump's UIDNext counts, because a Maildir's HighestModSeq
// isn't synced to disk, and an ordinary power failure can undo that part.
func (c *checkpoint) hasGoneBackward(s Side, now status) bool {
	bumped := c.Bumped[s].byGUID()
	for _, f := range now {
		if f.UIDNext < bumped[f.GUID].UIDNext {
			return true
		}
	}
	return now.isBehind(c.Folders[s])
}

// inSyncStatus returns the status that server s had when it was last in sync.
func (c *checkpoint) inSyncStatus(s Side) status {
	if c.Bumped[s] != nil {
		return c.Bumped[s]
	}
	return c.Folders[s]
}

// marker describes a mailbox's marker file on one server.
type marker struct {
	exists     bool
	block      uint64 // FirstBlock of the activation in which the mailbox was last used
	isComplete bool   // every folder was bumped, or there were none
}

func (a *mailAccess) readMarker(ctx context.Context, s Side) (marker, error) {
	found, err := a.clientOn(s).ReadMarker(ctx)
	if found == nil {
		return marker{}, err
	}

	isComplete := found.State == userfiles.Done || found.State == userfiles.Empty // a corrupt marker counts as incomplete
	return marker{exists: true, block: found.Block, isComplete: isComplete}, err
}

// disconnectAndUnmarkPassive disconnects the user from the passive server and
// removes the marker there, so that any further use can be detected by the new
// marker that it creates.
//
// It first confirms that the server is still passive, and saves the checkpoint.
// Once the marker is gone, only the checkpoint's NeedsMerge records that the
// mailbox was used.
func (j *job) disconnectAndUnmarkPassive(ctx context.Context) error {
	if err := errors.Join(j.confirmRolesUnchanged(ctx), j.save()); err != nil {
		return err
	}
	// RemoveMarker also disconnects the user.
	return j.clientOn(j.passive).RemoveMarker(ctx)
}

// detectLateUse checks whether the passive mailbox was first used while the job
// was comparing the two servers. before is the passive status that the job
// compared.
//
// Call it after disconnectAndUnmarkPassive, which removes any marker left by
// that use. With no marker to explain them, the bumped UIDs would later be
// mistaken for damage. If the status has changed, detectLateUse therefore
// records that a merge is needed and returns an error to force another attempt.
func (j *job) detectLateUse(ctx context.Context, before status) error {
	// If we already knew that the mailbox was used, the caller is about to
	// merge it anyway.
	if j.checkpoint.NeedsMerge {
		return nil
	}
	now, err := j.readStatus(ctx, j.passive, j.FolderPatterns...)
	if err != nil || maps.Equal(now, before) {
		return err
	}

	j.checkpoint.setNeedsMerge(true /* isDue */)
	return errors.Join(errors.New("the passive mailbox was used during the comparison"), j.save())
}

// maxStrayUses limits consecutive merges caused by logins or deliveries on the
// passive server. Beyond it, the mailbox is suspended (sync.go). Each use bumps
// the UIDs there, and the merge passes the bump on to the active server. A
// monitoring program that logs in every minute would exhaust the UIDs within a
// week.
const maxStrayUses = 10

// updateBumpState reads the active server's marker and updates the checkpoint's
// IsBumpMissing. isUsed means that the mailbox is known to have been used in
// this activation, so the lack of a readable marker counts as a missing bump.
func (j *job) updateBumpState(ctx context.Context, isUsed bool) error {
	m, err := j.readMarker(ctx, j.active)
	j.checkpoint.recordBumpState(j.active, m, isUsed)
	return err
}

// checkUIDBump rechecks a mailbox that was used on the active server without a
// UID bump. If the bump is still missing, it returns an error, which appears in
// "mailraft status".
func (j *job) checkUIDBump(ctx context.Context) error {
	const isUsed = true // an earlier job saw that the mailbox was used
	if err := j.updateBumpState(ctx, isUsed); err != nil || !j.checkpoint.IsBumpMissing {
		return err
	}
	return errors.New("mail is replicated, but the active server has not bumped its UIDs, so mail clients may miss new mail; " +
		"an interrupted bump continues at the user's next login; if this warning remains after that, " +
		`look for "` + doveadm.Hook + `" in that server's Dovecot log and run "mailraft dovecot setup" there`)
}
