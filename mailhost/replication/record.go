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

// This file has each change of a checkpoint, besides those of its state (state.go). No method writes the file. The caller does that
// before a step that relies on the change.

// verifiedPush describes a push that was verified.
type verifiedPush struct {
	activation uint64
	active     Side
	began      time.Time
	folders    folders   // of the active server before the run, and of the passive one after it
	removed    [2]folder // the status of RemovedFolder at the same times
	subscribed string
	syncState  string
	hasMetMove bool // mail may have left a folder of the active server during the run
}

// recordPush moves the checkpoint to a verified push.
func (c *checkpoint) recordPush(p verifiedPush) {
	// Count the messages that have come into the passive server's Expunged and RemovedFolder. Some of them are needless, and tidy looks
	// for those once there are enough. A move leaves a message in both folders, so only the larger gain counts.
	passive := p.active.Other()
	expungedGain := p.folders[passive].findExpunged().countGainedSince(c.Folders[passive].findExpunged())
	removedGain := p.removed[passive].countGainedSince(c.Removed[passive])
	c.Untidied += max(expungedGain, removedGain, 0)

	for _, s := range BothSides {
		// Dovecot makes the tombstone in Expunged before it removes the message. So a surplus tombstone may belong to a deletion that only
		// the next run will see, and must still count as new then. Otherwise that deletion would look like a loss.
		// A first copy has nothing to compare with, and all old tombstones would pass for such a surplus.
		hasSurplus := c.Folders[s] != nil && p.folders[s].countUnexplained(c.Folders[s]) < 0
		if s == passive || !hasSurplus {
			c.Deleted[s] = p.folders[s].findExpunged()
		}
	}

	c.rememberFormer(p.folders)
	c.Folders, c.Removed, c.Subscribed, c.SyncState = p.folders, p.removed, p.subscribed, p.syncState
	c.Activation, c.Through = p.activation, p.began
	if !p.hasMetMove {
		c.Unfinished = unfinishedPush{}
	}
	c.Merging = mergeAttempts{}
	c.noteVerified()
}

func (c *checkpoint) setStaleSubscriptions(isStale bool) { c.HasStaleSubscriptions = isStale }

// noteMergeAttempt records the number of extra copies at the start of a merge attempt.
func (c *checkpoint) noteMergeAttempt(extraCopies int) {
	if c.Merging.Count > 0 && extraCopies > c.Merging.ExtraCopies {
		c.Merging.Increases++
	}
	c.Merging.Count++
	c.Merging.ExtraCopies = extraCopies
}

// recordRest records that both servers still had the status of the last push, after a time and with some fingerprints.
func (c *checkpoint) recordRest(active Side, through time.Time, f Fingerprints) {
	c.Through, c.Fingerprints = through, f
	c.Deleted[active] = c.Folders[active].findExpunged() // no deletion is under way, so all tombstones in Expunged are old
}

// recordArchive forgets the last push after the passive mailbox was archived, so that the next one is a first copy. remaining is the
// status of the active mailbox.
func (c *checkpoint) recordArchive(remaining status, now time.Time) {
	c.rememberFormer(folders{remaining})
	c.Folders, c.Deleted, c.SyncState = folders{}, [2]folder{}, ""
	c.Unfinished = unfinishedPush{}
	c.advance(passiveReplaced)
	c.ReseededAt = now
	c.Reseeds++
}

// formerMax limits checkpoint.Former. A backup that has a folder beyond that needs an administrator.
const formerMax = 100

// rememberFormer updates Former from the present folders, before these replace Folders.
func (c *checkpoint) rememberFormer(now folders) {
	// Add all recorded folders first. Those that still exist are dropped again below.
	present := now.mapUIDNext()
	known := [2]map[string]folder{c.Folders[Local].byGUID(), c.Folders[Peer].byGUID()}
	for guid, next := range c.Folders.mapUIDNext() {
		c.Former = append(c.Former, folder{Name: cmp.Or(known[Local][guid].Name, known[Peer][guid].Name), GUID: guid, UIDNext: next})
	}

	// Keep only the folders that are gone, and only the latest of them.
	former := slices.DeleteFunc(c.Former, func(f folder) bool { return present[f.GUID] > 0 })
	c.Former = former[max(len(former)-formerMax, 0):]
}

// forgetFolder drops a folder from the recorded status of a server, so that its lower counters after a reseed do not pass for damage.
func (c *checkpoint) forgetFolder(s Side, guid string) {
	c.Folders[s] = maps.Clone(c.Folders[s]) // the job may still use the old map
	maps.DeleteFunc(c.Folders[s], func(_ string, f folder) bool { return f.GUID == guid })
	c.forgetSyncState()
}

// forgetSyncState makes the next push compare everything.
func (c *checkpoint) forgetSyncState() { c.SyncState = "" }

// notePushing records that a push to a server is running. It continues an unfinished one.
func (c *checkpoint) notePushing(to Side, now time.Time) {
	if !c.Unfinished.isTo(to) {
		c.Unfinished = unfinishedPush{To: to, Expunged: c.Folders[to].findExpunged(), Removed: c.Removed[to]}
	}
	c.Unfinished.SeenAt = now
}

// noteHidden records the counters of the hidden folders. own is the status of the user's folders, and was read later.
func (c *checkpoint) noteHidden(hidden, own folders, passive Side) {
	c.Quarantined, c.Accepted = hidden.countQuarantined(quarantinePrefix), hidden.countQuarantined(acceptedPrefix)

	// If no message has left the folders of a server, its new tombstones in RemovedFolder prove nothing. A backup has left them.
	for _, s := range BothSides {
		if maps.Equal(own[s], c.Folders[s]) {
			removed := hidden[s][dovecot.RemovedFolder]
			if s == passive {
				c.Untidied += max(removed.countGainedSince(c.Removed[s]), 0)
			}
			c.Removed[s] = removed
		}
	}
}

// noteActivation records the status of the passive server's RemovedFolder at the first job of an activation.
func (c *checkpoint) noteActivation(activation uint64, removed folder) {
	c.RemovedWhileActive, c.NotedIn = removed, activation
	c.FirstActivation = cmp.Or(c.FirstActivation, activation)
}

// The following methods concern the files of the mailbox.

// noteWatched takes over the observations of the caller since the last job. See Request for the arguments.
func (c *checkpoint) noteWatched(through time.Time, onPeer doveadm.Location) {
	c.Through = through
	if c.Locations[Peer].Mail == "" {
		c.Locations[Peer] = onPeer
		c.IsAdopted = c.IsAdopted || onPeer.Mail != "" // only the checkpoint is lost
	}
}

func (c *checkpoint) setFingerprints(f Fingerprints)    { c.Fingerprints = f }
func (c *checkpoint) noteIndexed(f doveadm.Fingerprint) { c.Indexed = f }

func (c *checkpoint) setLocation(s Side, l doveadm.Location, files userfiles.Storage) {
	c.Locations[s], c.Storage[s] = l, files
}

// noteMove records that the name leads to another mailbox. Since verifiedAt, the fingerprints may have watched the wrong one.
func (c *checkpoint) noteMove(verifiedAt, now time.Time) {
	c.MovedAt = now
	if verifiedAt.Before(c.Through) {
		c.Through = verifiedAt
	}
}

// The following methods concern damage, and uses of the servers.

// markDamage records that the passive server lacks old mail, and so is complete up to no known time.
func (c *checkpoint) markDamage(passive Side, d Damage) {
	c.noteDamage(passive, d)
	c.Through = time.Time{}
}

func (c *checkpoint) addQuarantined(messages int) { c.Quarantined += messages }

// noteDecision records that an administrator has ended a suspension. The passive mailbox goes away, so its earlier use needs no
// merge, and no longer counts towards the next suspension.
func (c *checkpoint) noteDecision() {
	c.noteMergeDue(false)
	c.StrayUses, c.Reseeds = 0, 0
	c.Merging = mergeAttempts{}
}

// countStrayUse records that the passive mailbox was used, and returns the number of such uses in a row.
func (c *checkpoint) countStrayUse(activation uint64, now time.Time) int {
	if now.Sub(c.StrayUsedAt) > time.Hour || c.Activation != activation {
		c.StrayUses = 0
	}
	c.StrayUses, c.StrayUsedAt = c.StrayUses+1, now
	return c.StrayUses
}

// noteClaim records the marker of the active server. isUsed says that the server should have claimed the mailbox, even without one.
func (c *checkpoint) noteClaim(active Side, m marker, isUsed bool) {
	isCurrent := m.block >= FirstBlock(c.Activation, active)
	if isCurrent && m.isComplete {
		c.Claimed = c.Activation
	}

	shouldBeClaimed := isUsed || isCurrent
	c.IsUnclaimed = shouldBeClaimed && c.Claimed != c.Activation
}

// The following methods concern the first copy, and a removed user.

func (c *checkpoint) setSeedSize(bytes int64) { c.SeedSize = bytes }
func (c *checkpoint) beginAdoption()          { c.IsAdopting = true }
func (c *checkpoint) endAdoption()            { c.IsAdopting, c.IsAdopted = false, true }

func (c *checkpoint) setLostAt(at time.Time) { c.LostAt = at }
func (c *checkpoint) beginRemoval(r removal) { c.Removal = &r }

// recordRemoval ends a removal. A later owner of the name begins with an empty checkpoint.
func (c *checkpoint) recordRemoval() {
	*c = checkpoint{IsRemoved: true, Through: time.Unix(c.Removal.Stamp, 0), Locations: c.Locations}
}

// noteNewOwner records that Dovecot knows the name of a removed user again.
func (c *checkpoint) noteNewOwner() { c.Removal, c.IsRemoved = nil, false }

// The following methods concern the housekeeping.

func (c *checkpoint) noteReading(at time.Time) { c.ReadAt = at }
func (c *checkpoint) noteLimited(s Side)       { c.Limited[s] = c.Removed[s].UIDNext }
func (c *checkpoint) noteTidied(left int)      { c.Untidied = number(left) }
func (c *checkpoint) addUnpurged(bytes number) { c.Unpurged += bytes }
func (c *checkpoint) notePurge()               { c.Unpurged = 0 }

// demandTidying makes the tidying of the passive server due, as if each of its messages had left a tombstone.
func (c *checkpoint) demandTidying(passive Side) {
	c.Untidied += c.Folders[passive].countMessages() + 1
}

// setStatus records a change of a folder that was our own work, so that the next job does not take it for a user's.
func (c *checkpoint) setStatus(s Side, now status) { c.Folders[s] = now }

// noteExpiry records that old hidden mail was deleted, and with hasPruned also the archived mailboxes.
func (c *checkpoint) noteExpiry(now time.Time, hasPruned bool) {
	c.ExpiredAt = now
	if hasPruned {
		c.Reseeds = 0
	}
}
