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
//
// Three of the checkpoint's fields are baselines that later jobs compare the
// mailbox with. Each is indexed by Side:
//
//   - Folders is the status of the user's folders, including Expunged.
//   - ExpungedStatus is the status of Expunged. Only tombstones added after
//     that point prove a deletion. It can lag behind Folders (see recordPush).
//   - RemovedStatus does the same for RemovedFolder.

// verifiedPush holds the results of a push that passed verification.
type verifiedPush struct {
	activation uint64
	active     Side
	// began is when the job started. The passive mailbox is in sync as of then.
	began   time.Time
	folders folders   // active server's status before the sync, passive server's after it
	removed [2]folder // status of each RemovedFolder at those same times
	// subscribed lists the active server's folder subscriptions before the sync.
	subscribed string
	// syncState is doveadm's token for the next incremental sync, or "".
	syncState      string
	overlappedMove bool // mail may have left a folder on the active server during the sync
}

// recordPush advances the checkpoint to p.
func (c *checkpoint) recordPush(p verifiedPush) {
	// Count the passive server's new tombstones, so that tidy can remove the
	// redundant ones once enough have accumulated. A move leaves one in both
	// Expunged and RemovedFolder, so only count the larger increase.
	passive := p.active.Other()
	expungedGain := p.folders[passive].expunged().countGainedSince(c.Folders[passive].expunged())
	removedGain := p.removed[passive].countGainedSince(c.RemovedStatus[passive])
	c.Untidied += max(expungedGain, removedGain, 0)

	for _, s := range BothSides {
		// Expunged may have gained more tombstones than messages have left the
		// user's folders. Dovecot writes the tombstone before it removes the
		// message, so the unmatched one may belong to a deletion that only the
		// next sync will see. Don't advance the active server's baseline past
		// it, or that deletion would look like lost mail. Skip this for an
		// initial sync, where there's no baseline and every old tombstone would
		// look unmatched.
		hasUnmatchedTombstone := c.Folders[s] != nil && p.folders[s].countUnexplained(c.Folders[s]) < 0
		if s == passive || !hasUnmatchedTombstone {
			c.ExpungedStatus[s] = p.folders[s].expunged()
		}
	}

	c.recordDeletedFolders(p.folders)
	c.Folders, c.RemovedStatus, c.Subscribed, c.SyncState = p.folders, p.removed, p.subscribed, p.syncState
	c.Activation, c.Through = p.activation, p.began
	// Unfinished warns that the passive server may have only half of a move. It
	// has to stay set if this push could have caused that too.
	if !p.overlappedMove {
		c.Unfinished = unfinishedPush{}
	}
	c.Merging = mergeAttempts{}
	c.markVerified()
}

func (c *checkpoint) setStaleSubscriptions(isStale bool) { c.HasStaleSubscriptions = isStale }

// recordMergeAttempt counts a merge attempt. extraCopies is the number of
// repeated copies of messages within folders. If it keeps growing from one
// attempt to the next, failed merges are duplicating mail (see merge_guard.go).
func (c *checkpoint) recordMergeAttempt(extraCopies int) {
	if c.Merging.Count > 0 && extraCopies > c.Merging.ExtraCopies {
		c.Merging.Increases++
	}
	c.Merging.Count++
	c.Merging.ExtraCopies = extraCopies
}

// recordUnchanged records that neither server has changed since the last push.
// The mailbox is in sync as of through, and f holds its current fingerprints.
func (c *checkpoint) recordUnchanged(active Side, through time.Time, f Fingerprints) {
	c.Through, c.Fingerprints = through, f
	c.ExpungedStatus[active] = c.Folders[active].expunged() // no deletion is in progress, so every tombstone is old
}

// recordArchive records that the passive mailbox was archived. It clears the
// last push, so the next one will be an initial sync. remaining is the status
// of the active mailbox.
func (c *checkpoint) recordArchive(remaining status, now time.Time) {
	c.recordDeletedFolders(folders{remaining})
	c.Folders, c.ExpungedStatus, c.SyncState = folders{}, [2]folder{}, ""
	c.Unfinished = unfinishedPush{}
	c.advance(passiveReplaced)
	c.ReseededAt = now
	c.Reseeds++
}

// maxDeletedFolders is the number of deleted folders that a checkpoint
// remembers. If a restored backup brings one back, that lets us recognize its
// mail as deleted rather than new. For an older folder, an admin has to
// intervene.
const maxDeletedFolders = 100

// recordDeletedFolders updates the checkpoint's list of deleted folders, given
// the current status of both servers. Call it before overwriting c.Folders.
func (c *checkpoint) recordDeletedFolders(now folders) {
	// Add every folder from the last push.
	present := now.uidNextByGUID()
	known := [2]map[string]folder{c.Folders[Local].byGUID(), c.Folders[Peer].byGUID()}
	for guid, next := range c.Folders.uidNextByGUID() {
		c.Former = append(c.Former, folder{Name: cmp.Or(known[Local][guid].Name, known[Peer][guid].Name), GUID: guid, UIDNext: next})
	}

	// Then drop those that still exist, and keep the most recent of the rest.
	former := slices.DeleteFunc(c.Former, func(f folder) bool { return present[f.GUID] > 0 })
	c.Former = former[max(len(former)-maxDeletedFolders, 0):]
}

// dropFolder removes a folder from server s's recorded status. Call it when
// reseeding the folder, so that its lower counters aren't mistaken for damage.
func (c *checkpoint) dropFolder(s Side, guid string) {
	c.Folders[s] = maps.Clone(c.Folders[s]) // the job may still be using the old map
	maps.DeleteFunc(c.Folders[s], func(_ string, f folder) bool { return f.GUID == guid })
	c.resetSyncState()
}

// resetSyncState forces the next push to compare everything.
func (c *checkpoint) resetSyncState() { c.SyncState = "" }

// recordPushRunning records that a push to the given server is in progress,
// along with the status of that server's tombstone folders before the push. If
// an earlier push to that server is unfinished, the earlier status is kept.
func (c *checkpoint) recordPushRunning(to Side, now time.Time) {
	if !c.Unfinished.isTo(to) {
		c.Unfinished = unfinishedPush{To: to, Expunged: c.Folders[to].expunged(), Removed: c.RemovedStatus[to]}
	}
	c.Unfinished.SeenAt = now
}

// recordHidden records the counters of the hidden folders, which are
// RemovedFolder and the quarantine folders. own is the status of the user's
// folders, and must have been read after hidden.
func (c *checkpoint) recordHidden(hidden, own folders, passive Side) {
	c.Quarantined, c.Accepted = hidden.countQuarantined(quarantinePrefix), hidden.countQuarantined(acceptedPrefix)

	// If the user's folders are unchanged, new tombstones in RemovedFolder
	// can't be evidence of a deletion. They were left by "doveadm backup", so
	// move the baseline past them.
	for _, s := range BothSides {
		if maps.Equal(own[s], c.Folders[s]) {
			removed := hidden[s][dovecot.RemovedFolder]
			if s == passive {
				c.Untidied += max(removed.countGainedSince(c.RemovedStatus[s]), 0)
			}
			c.RemovedStatus[s] = removed
		}
	}
}

// recordActivation is called by the first job in each activation. removed is
// the status of the passive server's RemovedFolder at that point. No sync in
// this activation has added to it yet, so we attribute its tombstones to
// "doveadm expunge" commands run while that server was active.
func (c *checkpoint) recordActivation(activation uint64, removed folder) {
	c.RemovedWhileActive, c.RecordedIn = removed, activation
	c.FirstActivation = cmp.Or(c.FirstActivation, activation)
}

// Mailbox files and fingerprints.

// recordObservations stores what the scheduler has learned since the last job.
// through is the latest time at which it knew the mailbox to be in sync, from
// seeing unchanged fingerprints. onPeer is the mailbox location that the peer
// has on record, which we only need if the checkpoint has none.
func (c *checkpoint) recordObservations(through time.Time, onPeer doveadm.Location) {
	c.Through = through
	if c.Locations[Peer].Mail == "" {
		c.Locations[Peer] = onPeer
		c.IsAdopted = c.IsAdopted || onPeer.Mail != "" // the peer knows the mailbox, so it isn't a replica from before mailraft
	}
}

func (c *checkpoint) setFingerprints(f Fingerprints) { c.Fingerprints = f }

// recordIndexed records that the active server had indexed every delivery when
// its fingerprint was f.
func (c *checkpoint) recordIndexed(f doveadm.Fingerprint) { c.Indexed = f }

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

// Damage, and use of the mailbox on each server.

// markDamage records that the passive server is missing old mail, and therefore
// isn't in sync as of any known time.
func (c *checkpoint) markDamage(passive Side, d Damage) {
	c.raiseDamageLevel(passive, d)
	c.Through = time.Time{}
}

func (c *checkpoint) addQuarantined(messages int) { c.Quarantined += messages }

// recordDecision records that an admin has decided how to lift a suspension.
// The passive mailbox is about to be replaced, so this cancels any pending
// merge and resets the counters that lead to a suspension.
func (c *checkpoint) recordDecision() {
	c.setNeedsMerge(false)
	c.StrayUses, c.Reseeds = 0, 0
	c.Merging = mergeAttempts{}
}

// countStrayUse records a stray use, meaning a login or delivery on the passive
// server, and returns the number of consecutive ones. The count restarts after
// an hour without any, or in a new activation.
func (c *checkpoint) countStrayUse(activation uint64, now time.Time) int {
	if now.Sub(c.StrayUsedAt) > time.Hour || c.Activation != activation {
		c.StrayUses = 0
	}
	c.StrayUses, c.StrayUsedAt = c.StrayUses+1, now
	return c.StrayUses
}

// recordBumpState records whether the active server has bumped the mailbox's
// UIDs, according to its marker m. isUsed means that a bump is expected even if
// there's no marker for this activation.
func (c *checkpoint) recordBumpState(active Side, m marker, isUsed bool) {
	// Each activation uses higher blocks of UIDs, so the marker's block tells
	// us whether it was written during this one.
	isCurrent := m.block >= FirstBlock(c.Activation, active)
	if isCurrent && m.isComplete {
		c.BumpedIn = c.Activation
	}

	isBumpExpected := isUsed || isCurrent
	c.IsBumpMissing = isBumpExpected && c.BumpedIn != c.Activation
}

// Initial sync and removed users.

func (c *checkpoint) setSeedSize(bytes int64) { c.SeedSize = bytes }

// Adoption is the one-time sync of a passive mailbox that was copied before
// mailraft was installed (see adoptReplica).
func (c *checkpoint) beginAdoption() { c.IsAdopting = true }
func (c *checkpoint) endAdoption()   { c.IsAdopting, c.IsAdopted = false, true }

// setLostAt records when a job failed while the active server was missing most
// of its mailboxes. The zero time clears that record.
func (c *checkpoint) setLostAt(at time.Time) { c.LostAt = at }
func (c *checkpoint) beginRemoval(r removal) { c.Removal = &r }

// recordRemoval resets the checkpoint once a removed user's mailbox has been
// archived, so that anyone who later gets the username starts from scratch.
func (c *checkpoint) recordRemoval() {
	*c = checkpoint{IsRemoved: true, Through: time.Unix(c.Removal.DetectedAt, 0), Locations: c.Locations}
}

// recordNewOwner records that a removed user's name is in use again.
func (c *checkpoint) recordNewOwner() { c.Removal, c.IsRemoved = nil, false }

// Housekeeping. A scan checks that every message file exists. Trimming cuts
// RemovedFolder down to the user's quota, tidying destroys redundant
// tombstones, and a purge reclaims the disk space of destroyed mail in an
// mdbox.

func (c *checkpoint) recordScan(at time.Time)  { c.ScannedAt = at }
func (c *checkpoint) recordTrim(s Side)        { c.TrimmedUIDNext[s] = c.RemovedStatus[s].UIDNext }
func (c *checkpoint) recordTidy(remaining int) { c.Untidied = number(remaining) }
func (c *checkpoint) addUnpurged(bytes number) { c.Unpurged += bytes }
func (c *checkpoint) recordPurge()             { c.Unpurged = 0 }

// forceTidy makes tombstone cleanup due on the passive server, by acting as if
// every message there had left a tombstone.
func (c *checkpoint) forceTidy(passive Side) {
	c.Untidied += c.Folders[passive].countMessages() + 1
}

// setStatus replaces server s's recorded status after a change that we made
// ourselves, so that the next job doesn't attribute it to the user.
func (c *checkpoint) setStatus(s Side, now status) { c.Folders[s] = now }

// recordExpiry records that expired mail was deleted from the hidden folders.
// If hasPruned is set, the archived mailboxes were deleted too, which resets
// the reseed count.
func (c *checkpoint) recordExpiry(now time.Time, hasPruned bool) {
	c.ExpiredAt = now
	if hasPruned {
		c.Reseeds = 0
	}
}
