package replication

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/statedir"
)

// Summary is a snapshot of the parts of a checkpoint that other packages need.
// It shares no memory with the checkpoint, so it's safe to read while the next
// job is running. Arrays are indexed by Side.
type Summary struct {
	PushActivation uint64    // activation of the last push, or 0 if never replicated
	BumpedIn       uint64    // last activation in which the active server was seen to bump the mailbox's UIDs
	Through        time.Time // the passive mailbox is in sync as of this time; zero if unknown
	// Fingerprints is zero unless the last job left the two mailboxes
	// identical. They remain identical for as long as both servers have these
	// fingerprints, whichever is active. The exception is when
	// Fingerprints.IsDelivering is true, because a delivery in progress could
	// store a message without changing them.
	Fingerprints Fingerprints
	// Locations holds the mailbox's directories on each server.
	Locations [2]doveadm.Location
	MovedAt   time.Time // when the username was last found to point to a different mailbox, as when an alias is reassigned
	AliasOf   string    // if set, another name replicates this mailbox, and jobs for this one don't sync it
	Copies    [2]CopySummary
	SeedSize  int64 // size of the active mailbox at its initial sync, in bytes

	IsSuspended    bool
	NeedsReseed    bool
	ReseededAt     time.Time // when the passive mailbox was last archived for a reseed
	Quarantined    int       // messages in quarantine, awaiting an admin's decision
	AcceptedLosses int       // messages still kept after an admin accepted their loss, or many vanished from a shared folder
	Lost           int       // if both servers have lost most of the mail, the number of messages there used to be

	HasStaleSubscriptions bool // the passive server's folder subscriptions are out of date

	// MassLossAt is when this mailbox's job first failed while the active
	// server was missing most of its mailboxes, as after losing a disk. It's
	// reset to zero once this mailbox's files are back. The scheduler takes it
	// as confirmation that a missing mailbox was lost, unless a suspension
	// could explain the failure.
	MassLossAt     time.Time
	IsBeingRemoved bool // the user was removed, but the passive mailbox hasn't been archived yet
	IsRemoved      bool // the user was removed and the mailbox archived; neither server has known the user since
}

// CopySummary describes the whole mailbox as stored on one server. It's not
// about the copy of a single message.
type CopySummary struct {
	IsRecorded   bool // a push was verified, and the mailbox hasn't been archived since
	Messages     int  // message count at that push, including deleted mail
	LiveMessages int  // message count at that push, excluding deleted mail

	// Exemption is a token that lets this server skip its UID bump after a
	// planned switchover, and continue the other server's UID sequence instead.
	// It's valid only while both servers still have Summary.Fingerprints, and
	// is empty if skipping the bump would be unsafe.
	Exemption mailbox.Exemption

	Damage     Damage // how much mail (none, some or all) this server was found to be missing while passive
	IsEmptied  bool   // this server was active and had lost all mail at the last comparison
	IsOnlyCopy bool   // the other server never received the mail, or lost all of it
}

// AllowsAdminRequest reports whether an AdminRequest would have anything to act on:
// a suspension, quarantined mail, mail that both servers have lost, or mail
// whose loss was accepted but that hasn't expired yet.
func (s Summary) AllowsAdminRequest() bool {
	return s.IsSuspended || s.Quarantined > 0 || s.AcceptedLosses > 0 || s.Lost > 0
}

// ReadSummary loads user's checkpoint from dir and summarizes it. It returns
// the zero Summary if there is no checkpoint.
func ReadSummary(dir statedir.Files, user string) Summary {
	c := loadCheckpoint(dir, user)
	return c.summarize(user)
}

func (c *checkpoint) summarize(user string) Summary {
	summary := Summary{
		PushActivation: c.PushActivation, BumpedIn: c.BumpedIn, Through: c.Through, Fingerprints: c.Fingerprints,
		Locations: c.Locations, MovedAt: c.MovedAt, AliasOf: c.AliasOf, SeedSize: c.SeedSize,
		IsSuspended: c.isSuspended(), NeedsReseed: c.isReseedScheduled(), Quarantined: c.Quarantined, AcceptedLosses: c.AcceptedLosses,
		MassLossAt: c.MassLossAt, IsBeingRemoved: c.Removal != nil, IsRemoved: c.IsRemoved,
		HasStaleSubscriptions: c.HasStaleSubscriptions, ReseededAt: c.ReseededAt, Lost: c.Inventory.Lost,
	}

	// A server's status is nil if no push has been recorded.
	for s, status := range c.Folders {
		summary.Copies[s] = CopySummary{
			IsRecorded: status != nil, Messages: int(status.countMessages()), LiveMessages: int(status.countLive()),
			Exemption: c.bumpExemption(user, Side(s)), IsEmptied: c.IsEmptied[s], IsOnlyCopy: c.IsOnlyOn[s],
		}
	}
	// The roles may have swapped since the damage was recorded.
	summary.Copies[c.Passive].Damage = c.Damage
	return summary
}
