package replication

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/userfiles"
)

// This file contains all updates to a checkpoint, apart from the state machine
// in state.go. These methods only change the checkpoint in memory. The caller
// must save it before doing anything that relies on the change.

// verifiedPush holds the results of a push that passed verification.
type verifiedPush struct {
	activation uint64
	active     Side
	// began is when the job started. The passive mailbox is in sync as of then.
	began   time.Time
	folders statusBySide // active server's status before the sync, passive server's after it
	removed [2]folder    // status of each RemovedFolder at those same times
	// subscribed lists the active server's folder subscriptions before the sync.
	subscribed string
	// syncState is doveadm's token for the next incremental sync, or "".
	syncState      string
	overlappedMove bool // mail may have left a folder on the active server during the sync
}

// recordPush advances the checkpoint to p, and clears any damage or pending
// merge. It leaves the fingerprints to the caller, which sets them only if no
// further job is needed.
func (c *checkpoint) recordPush(p verifiedPush) {
	// Replicating a move leaves two tombstones on the passive server: a copy of
	// the user's tombstone in Expunged, and one in RemovedFolder from removing the
	// message from its old folder. Count only the larger increase, so that a move
	// counts once.
	passive := p.active.Other()
	expungedGain := p.folders[passive].expunged().countGainedSince(c.Folders[passive].expunged())
	removedGain := p.removed[passive].countGainedSince(c.RemovedStatus[passive])
	c.Untidied += max(expungedGain, removedGain, 0)

	for _, s := range BothSides {
		// Dovecot writes a tombstone before it removes the message. If Expunged
		// has gained more tombstones than messages have left the user's
		// folders, the count below is negative, and a deletion may be in
		// progress that only the next sync will see. Keep the active server's
		// old baseline, or that deletion would look like lost mail. An initial
		// sync has no baseline to keep.
		hasUnmatchedTombstone := c.Folders[s] != nil && p.folders[s].countUnexplainedDepartures(c.Folders[s]) < 0
		if s == passive || !hasUnmatchedTombstone {
			c.ExpungedStatus[s] = p.folders[s].expunged()
		}
	}

	// The passive server's new tombstones are the push's, not an admin's.
	c.Watches[passive].Attributed, c.Watches[passive].SyncedAt = p.removed[passive], time.Time{}

	c.recordDeletedFolders(p.folders)
	c.Folders, c.RemovedStatus, c.Subscribed, c.SyncState = p.folders, p.removed, p.subscribed, p.syncState
	c.PushActivation, c.Through = p.activation, p.began
	c.Bumped, c.IsPushDue = statusBySide{}, false
	c.recordInventory(nil, p.began)
	// UnfinishedPush has to stay set if this push could have replicated only half
	// of a move.
	if !p.overlappedMove {
		c.UnfinishedPush = unfinishedPush{}
	}
	c.MergeAttempts = mergeAttempts{}
	c.clearDamageAndMerge()
}

// setStaleSubscriptions records whether the last push failed to replicate the
// user's folder subscriptions.
func (c *checkpoint) setStaleSubscriptions(isStale bool) { c.HasStaleSubscriptions = isStale }

func (c *checkpoint) setStaleQuota(s Side, isStale bool) { c.HasStaleQuota[s] = isStale }

// recordMergeAttempt counts a merge attempt. extraCopies comes from
// countExtraCopies.
func (c *checkpoint) recordMergeAttempt(extraCopies int) {
	if c.MergeAttempts.Count > 0 && extraCopies > c.MergeAttempts.ExtraCopies {
		c.MergeAttempts.Increases++
	}
	c.MergeAttempts.Count++
	c.MergeAttempts.ExtraCopies = extraCopies
	c.recordMergeRunning(time.Now())
}

// recordMergeRunning records that a merge may have been removing mail from
// either server until now.
func (c *checkpoint) recordMergeRunning(now time.Time) {
	c.Watches[Local].SyncedAt, c.Watches[Peer].SyncedAt = now, now
}

// recordUnchanged records that neither server has changed since the last push.
// The mailbox is in sync as of through, and f holds its current fingerprints.
func (c *checkpoint) recordUnchanged(active Side, through time.Time, f Fingerprints) {
	c.Through, c.Fingerprints = through, f
	c.ExpungedStatus[active] = c.Folders[active].expunged() // no deletion is in progress, so every tombstone is old
}

// recordBumpOnly records server s's status after a UID bump that we haven't pushed.
func (c *checkpoint) recordBumpOnly(s Side, current status) { c.Bumped[s] = current }

// recordPushDue ends any postponement of the comparison, even if the push fails.
func (c *checkpoint) recordPushDue() { c.IsPushDue = true }

// dropPassiveBump forgets the passive server's bump before we change its
// mailbox. The active server's stays on record until it has been pushed, so that
// losing it counts as a rollback.
func (c *checkpoint) dropPassiveBump(passive Side) { c.Bumped[passive] = nil }

// recordArchive records that the passive mailbox was archived for a reseed. It
// clears the last push, so the next one will be an initial sync.
func (c *checkpoint) recordArchive(activeStatus status, now time.Time) {
	// Only the active server's folders still exist. It doesn't matter which
	// side they're passed as.
	c.recordDeletedFolders(statusBySide{activeStatus})
	c.recordInventory(activeStatus, now)
	c.Folders, c.ExpungedStatus, c.SyncState = statusBySide{}, [2]folder{}, ""
	c.Bumped, c.UnfinishedPush = statusBySide{}, unfinishedPush{}
	// The reseed is no longer pending.
	c.applyEvent(passiveReplaced)
	c.Damage, c.LastConflict = Emptied, ""
	c.ReseededAt = now
	c.Reseeds++
}

// recordInventory records what the mailbox should have from now on, unless it's wiped.
func (c *checkpoint) recordInventory(folders status, at time.Time) {
	if c.Inventory.Lost == 0 {
		c.Inventory = inventory{At: at, Folders: folders}
	}
}

// markWiped records that both servers have lost most of the messages in expected.
func (c *checkpoint) markWiped(expected status, messages int) {
	c.Inventory.Folders, c.Inventory.Lost = expected, messages
}

// clearWiped ends the report of a wipe. No mail is expected until the next
// push, because c.Folders may still describe what was lost.
func (c *checkpoint) clearWiped(now time.Time) { c.Inventory = inventory{At: now, Folders: status{}} }

// maxDeletedFolders is the number of deleted folders that a checkpoint
// remembers. If a restored backup brings one back, that lets us recognize its
// mail as deleted rather than new. For an older folder, an admin has to
// intervene.
const maxDeletedFolders = 100

// recordDeletedFolders updates c.FormerFolders, the list of deleted folders. A
// folder still exists if it's in either element of current, so their order
// doesn't matter. Call it before overwriting c.Folders.
func (c *checkpoint) recordDeletedFolders(current statusBySide) {
	// Add every folder from the last push, with the higher of its two UIDNext values.
	currentUIDNext := current.uidNextByGUID()
	old := [2]map[string]folder{c.Folders[Local].byGUID(), c.Folders[Peer].byGUID()}
	for guid, next := range c.Folders.uidNextByGUID() {
		c.FormerFolders = append(c.FormerFolders,
			folder{Name: cmp.Or(old[Local][guid].Name, old[Peer][guid].Name), GUID: guid, UIDNext: next})
	}

	// Then drop those that still exist, and keep the most recent of the rest.
	former := slices.DeleteFunc(c.FormerFolders, func(f folder) bool { return currentUIDNext[f.GUID] > 0 })
	c.FormerFolders = former[max(len(former)-maxDeletedFolders, 0):]
}

// dropFolder removes a folder from server s's recorded status. Call it when
// reseeding the folder, so that its lower counters aren't mistaken for damage.
func (c *checkpoint) dropFolder(s Side, guid string) {
	c.Folders[s] = maps.Clone(c.Folders[s]) // the job may still be using the old map
	maps.DeleteFunc(c.Folders[s], func(_ string, f folder) bool { return f.GUID == guid })
	c.forceFullComparison()
}

func (c *checkpoint) forceFullComparison() { c.SyncState = "" }

// recordPushRunning records that a push to the given server is still running as
// of now. It also notes the last recorded status of that server's tombstone
// folders, so that we can find what the push removed if it's interrupted. If an
// earlier push to that server is unfinished, the earlier status is kept.
func (c *checkpoint) recordPushRunning(to Side, now time.Time) {
	if !c.UnfinishedPush.isTo(to) {
		c.UnfinishedPush = unfinishedPush{To: to, Expunged: c.Folders[to].expunged(), Removed: c.RemovedStatus[to]}
	}
	c.UnfinishedPush.SeenAt, c.Watches[to].SyncedAt = now, now
}

// recordAttributed records that the ledger has the admins' deletions up to
// hidden, the status of the hidden folders, which was read by the job that began
// at the given time. It skips a server whose status is unknown.
func (c *checkpoint) recordAttributed(hidden statusBySide, began time.Time) {
	for _, s := range BothSides {
		if hidden[s] == nil {
			continue
		}

		c.Watches[s].Attributed = hidden[s][dovecot.RemovedFolder]
		if c.Watches[s].SyncedAt.Before(began) { // the status covers all that this sync removed
			c.Watches[s].SyncedAt = time.Time{}
		}
	}
}

// recordAudit records that the job that began at the given time has audited the
// hidden folders. hidden is their status after its last sync.
func (c *checkpoint) recordAudit(hidden statusBySide, began time.Time) {
	for _, s := range BothSides {
		removed := hidden[s][dovecot.RemovedFolder]
		c.Watches[s] = removalWatch{Attributed: removed, Audited: removed}
	}
	c.AuditedAt = began
}

// recordHiddenStatus updates RemovedStatus, and counts the messages on both
// servers that are quarantined or whose loss an admin has accepted. userFolders
// must have been read after hidden, or we could see a deletion's tombstone
// without its change to the user's folders, and ignore it.
func (c *checkpoint) recordHiddenStatus(hidden, userFolders statusBySide, passive Side) {
	c.Quarantined, c.AcceptedLosses = hidden.countUnder(quarantinePrefix), hidden.countUnder(acceptedPrefix)

	// A deletion changes the user's folders. If they're unchanged, new
	// tombstones in RemovedFolder have another cause, such as someone running
	// "doveadm backup", so move the baseline past them.
	for _, s := range BothSides {
		if maps.Equal(userFolders[s], c.Folders[s]) {
			removed := hidden[s][dovecot.RemovedFolder]
			if s == passive {
				c.Untidied += max(removed.countGainedSince(c.RemovedStatus[s]), 0)
			}
			c.RemovedStatus[s] = removed
		}
	}
}

// recordActivation is called by the first job in each activation, and sets
// c.RecordedIn so that later jobs skip it. removed is the status of the passive
// server's RemovedFolder, read before any sync in this activation.
func (c *checkpoint) recordActivation(activation uint64, removed folder) {
	c.RemovedWhileActive, c.RecordedIn = removed, activation
	c.FirstActivation = cmp.Or(c.FirstActivation, activation)
	c.IsBumpMissing = false // no bump is due until the mailbox is used in this activation
}

// recordObservations stores what the scheduler has learned since the last job.
// through replaces c.Through, because the scheduler starts from that value and
// advances it while the fingerprints are unchanged. onPeer holds the mailbox's
// directories on the peer, if known, and is only used if the checkpoint has
// none.
func (c *checkpoint) recordObservations(through time.Time, onPeer doveadm.Location) {
	c.Through = through
	if c.Locations[Peer].Mail == "" {
		c.Locations[Peer] = onPeer
		// If the peer knows the mailbox, there's nothing to adopt (see beginAdoption).
		c.IsAdopted = c.IsAdopted || onPeer.Mail != ""
	}
}

func (c *checkpoint) setFingerprints(f Fingerprints) { c.Fingerprints = f }

// recordIndexed records that we made Dovecot index all delivered mail on the
// active server, whose fingerprint was f. Later jobs compare with f to detect
// new deliveries (see unindexed.go).
func (c *checkpoint) recordIndexed(f doveadm.Fingerprint) { c.Indexed = f }

// setLocation records where server s stores the mailbox.
func (c *checkpoint) setLocation(s Side, l doveadm.Location, files userfiles.Storage) {
	c.Locations[s], c.Storage[s] = l, files
}

// recordRelocation records that the username now resolves to a different
// mailbox. verifiedAt is when it was last known to resolve to the old one. The
// fingerprints may have been tracking the wrong files since then, so the
// mailbox can't count as in sync past that time.
func (c *checkpoint) recordRelocation(verifiedAt, now time.Time) {
	c.MovedAt = now
	if verifiedAt.Before(c.Through) {
		c.Through = verifiedAt
	}
}

// recordAlias records that owner replicates the mailbox. It discards the sync
// state, which would be out of date by the time this name needed it again.
func (c *checkpoint) recordAlias(owner string) {
	*c = checkpoint{AliasOf: owner, Through: c.Through, Locations: c.Locations, Storage: c.Storage, MovedAt: c.MovedAt}
}

// recordOwnership records that this name replicates the mailbox.
func (c *checkpoint) recordOwnership() { c.AliasOf = "" }

// markDamage records that the passive server is missing old mail, and therefore
// isn't in sync as of any known time.
func (c *checkpoint) markDamage(passive Side, d Damage) {
	c.raiseDamageLevel(passive, d)
	c.Through = time.Time{}
}

func (c *checkpoint) addQuarantined(messages int) { c.Quarantined += messages }
func (c *checkpoint) addAccepted(messages int)    { c.AcceptedLosses += messages }

// addVanished counts messages that have vanished from shared folders, and
// returns the total since the last pause of more than maxDisappearanceGap.
// It stops counting above smallLoss, and ignores those that a retry finds again.
func (c *checkpoint) addVanished(messages copies, now time.Time) int {
	if now.Sub(c.VanishedAt) > maxDisappearanceGap {
		c.Vanished = nil
	}
	c.VanishedAt = now

	for _, m := range messages {
		if len(c.Vanished) <= smallLoss && !slices.Contains(c.Vanished, m.GUID) {
			c.Vanished = append(c.Vanished, m.GUID)
		}
	}
	return len(c.Vanished)
}

// recordDecision records that an admin has decided how to lift a suspension.
// The passive mailbox is about to be replaced, so this cancels any pending
// merge and resets the counters that lead to a suspension.
func (c *checkpoint) recordDecision() {
	c.setNeedsMerge(false)
	c.StrayUses, c.Reseeds = 0, 0
	c.MergeAttempts = mergeAttempts{}
}

// recordStrayUse records that a stray use is waiting to be merged. It returns
// the number of consecutive ones, including this one. The count restarts after
// an hour without any, or if there has been no verified push in this activation
// yet.
func (c *checkpoint) recordStrayUse(activation uint64, now time.Time) int {
	if now.Sub(c.StrayUsedAt) > time.Hour || c.PushActivation != activation {
		c.StrayUses = 0
	}
	c.StrayUsedAt = now
	return c.StrayUses + 1
}

// countStrayUse adds a stray use to the count. Call it once the use's marker is
// gone, since every attempt until then sees the same one.
func (c *checkpoint) countStrayUse() { c.StrayUses++ }

// recordBumpState records whether the active server has bumped the mailbox's
// UIDs in the activation of the last push, according to its marker m. isUsed
// means that the mailbox was used in that activation, so a bump is expected
// even if there's no marker for it.
func (c *checkpoint) recordBumpState(active Side, m marker, isUsed bool) {
	// Later activations use higher blocks, so a lower one means that the marker is
	// old.
	isCurrent := m.block >= FirstBlock(c.PushActivation, active)
	if isCurrent && m.isComplete {
		c.BumpedIn = c.PushActivation
	}

	isBumpExpected := isUsed || isCurrent
	c.IsBumpMissing = isBumpExpected && c.BumpedIn != c.PushActivation
}

// setInitialSyncSize records the size of the active mailbox at its initial sync.
func (c *checkpoint) setInitialSyncSize(bytes int64) { c.SeedSize = bytes }

// Adoption is the one-time sync of a passive mailbox that was copied before
// mailraft was installed (see adoptReplica). IsAdopted means that it's either
// done or not needed.
func (c *checkpoint) beginAdoption() { c.IsAdopting = true }
func (c *checkpoint) endAdoption()   { c.IsAdopting, c.IsAdopted = false, true }

// setMassLossAt records when a job failed while the active server was missing
// most of its mailboxes. The zero time clears it.
func (c *checkpoint) setMassLossAt(at time.Time) { c.MassLossAt = at }
func (c *checkpoint) beginUserRemoval(r removal) { c.Removal = &r }

// recordUserRemoval resets the checkpoint once a removed user's mailbox has
// been archived, so that anyone who later gets the username starts from
// scratch. Neither server has the mailbox any more, so it counts as in sync as
// of when the removal was detected.
func (c *checkpoint) recordUserRemoval() {
	*c = checkpoint{IsRemoved: true, Through: time.Unix(c.Removal.DetectedAt, 0), Locations: c.Locations}
}

// recordNewOwner records that a removed user's name is in use again.
func (c *checkpoint) recordNewOwner() { c.Removal, c.IsRemoved = nil, false }

// Housekeeping. A scan checks that every message file exists. Trimming cuts
// RemovedFolder down to the user's quota, and is due again when that folder's
// UIDNext changes. Tidying destroys redundant tombstones, and a purge reclaims
// the disk space of destroyed mail in an mdbox.

func (c *checkpoint) recordScan(at time.Time)  { c.ScannedAt = at }
func (c *checkpoint) recordTrim(s Side)        { c.TrimmedUIDNext[s] = c.RemovedStatus[s].UIDNext }
func (c *checkpoint) recordTidy(remaining int) { c.Untidied = number(remaining) }
func (c *checkpoint) addUnpurged(bytes number) { c.Unpurged += bytes }
func (c *checkpoint) recordPurge()             { c.Unpurged = 0 }

// forceTidy makes tidying due, by raising c.Untidied above the number of
// messages on the passive server. The threshold is only a fraction of that
// number (see isTidyingDue).
func (c *checkpoint) forceTidy(passive Side) {
	c.Untidied += c.Folders[passive].countMessages() + 1
}

// setStatus replaces server s's recorded status after a change that we made
// ourselves, so that the next job doesn't attribute it to the user.
func (c *checkpoint) setStatus(s Side, current status) { c.Folders[s] = current }

// recordExpiry records that expired mail was deleted from the hidden folders.
// If hasPruned is set, the archived mailboxes were deleted too, which resets
// the reseed count.
func (c *checkpoint) recordExpiry(now time.Time, hasPruned bool) {
	c.ExpiredAt = now
	if hasPruned {
		c.Reseeds = 0
	}
}
