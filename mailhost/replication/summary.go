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
	Activation uint64    // activation of the last push, or 0 if never replicated
	BumpedIn   uint64    // last activation in which the active server was seen to bump the mailbox's UIDs
	Through    time.Time // the passive mailbox is in sync as of this time; zero if unknown
	// Fingerprints, if nonzero, identify a state in which the mailboxes are
	// identical. That holds for as long as both servers have these
	// fingerprints, regardless of which one is active.
	Fingerprints Fingerprints
	// Locations holds the mailbox's directories on each server.
	Locations [2]doveadm.Location
	MovedAt   time.Time // when the username was last found to resolve to a different mailbox
	Copies    [2]CopySummary
	SeedSize  int64 // size of the active mailbox at its initial sync, in bytes

	IsSuspended bool
	NeedsReseed bool
	Quarantined int // messages in quarantine, awaiting an admin's decision
	Accepted    int // quarantined messages that an admin has written off, but that haven't expired yet

	HasStaleSubscriptions bool // the passive server's folder subscriptions are out of date

	LostAt         time.Time // when a job failed while most mailboxes were missing; zero once the files are back
	IsBeingRemoved bool      // the user was removed, but the passive mailbox hasn't been archived yet
	IsRemoved      bool      // the mailbox was archived, and the user has been unknown on both servers since
}

// CopySummary describes one server's copy of a mailbox.
type CopySummary struct {
	IsRecorded bool // a push was verified, and the mailbox hasn't been archived since
	Messages   int  // message count at that push, including deleted mail
	Visible    int  // message count at that push, excluding deleted mail

	// Exemption lets this server skip its UID bump when it becomes active, and
	// continue the other server's UID sequence instead. It's valid only while
	// both servers still have Summary.Fingerprints, and is empty if skipping
	// the bump would be unsafe.
	Exemption mailbox.Exemption

	Damage     Damage // how much mail this server was found to be missing while it was passive
	IsEmptied  bool   // this server was active and had lost all mail at the last comparison
	IsOnlyCopy bool   // the other server never received the mail, or lost all of it
}

// AwaitsDecision reports whether an AdminRequest would have anything to act on:
// a suspension, quarantined mail, or mail whose loss was accepted but that
// hasn't expired yet.
func (s Summary) AwaitsDecision() bool { return s.IsSuspended || s.Quarantined > 0 || s.Accepted > 0 }

// ReadSummary loads user's checkpoint from dir and summarizes it. It returns
// the zero Summary if there is no checkpoint.
func ReadSummary(dir statedir.Files, user string) Summary {
	c := loadCheckpoint(dir, user)
	return c.summarize(user)
}

func (c *checkpoint) summarize(user string) Summary {
	summary := Summary{
		Activation: c.Activation, BumpedIn: c.BumpedIn, Through: c.Through, Fingerprints: c.Fingerprints,
		Locations: c.Locations, MovedAt: c.MovedAt, SeedSize: c.SeedSize,
		IsSuspended: c.isSuspended(), NeedsReseed: c.needsReseed(), Quarantined: c.Quarantined, Accepted: c.Accepted,
		LostAt: c.LostAt, IsBeingRemoved: c.Removal != nil, IsRemoved: c.IsRemoved,
		HasStaleSubscriptions: c.HasStaleSubscriptions,
	}

	// A server's status is nil if no push has been recorded.
	for s, f := range c.Folders {
		summary.Copies[s] = CopySummary{
			IsRecorded: f != nil, Messages: int(f.countMessages()), Visible: int(f.countVisible()),
			Exemption: c.bumpExemption(user, Side(s)), IsEmptied: c.IsEmptied[s], IsOnlyCopy: c.IsOnlyOn[s],
		}
	}
	summary.Copies[c.Passive].Damage = c.Damage
	return summary
}
