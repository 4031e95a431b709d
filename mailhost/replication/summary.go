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
	Locations    [2]doveadm.Location
	MovedAt      time.Time // when the username was last found to resolve to a different mailbox
	Copies       [2]CopySummary
	SeedSize     int64 // size of the active mailbox at its initial sync, in bytes

	IsSuspended bool
	NeedsReseed bool
	Quarantined int // messages in quarantine, awaiting an admin's decision
	Accepted    int // messages still retained after an admin accepted their loss

	HasStaleSubscriptions bool // the passive server's folder subscriptions are out of date

	LostAt         time.Time // when a job failed while the active server was missing most mailboxes; cleared on success
	IsBeingRemoved bool      // the user was removed, but the passive mailbox hasn't been archived yet
	IsRemoved      bool      // the mailbox was archived, and the user has been unknown on both servers since
}

// CopySummary describes one server's copy of a mailbox.
type CopySummary struct {
	IsRecorded bool // a push was verified, and the mailbox hasn't been archived since
	Messages   int  // message count at that push, including deleted mail
	Visible    int  // message count at that push, excluding deleted mail

	// Exemption lets this server skip its UID bump and continue the other
	// server's UID sequence, provided that both still have
	// Summary.Fingerprints. It's empty if that would be unsafe.
	Exemption mailbox.Exemption

	Damage     Damage // detected while this server was passive
	IsEmptied  bool   // this server was active and had lost all mail at the last comparison
	IsOnlyCopy bool   // the other server never received the mail, or lost all of it
}

// AwaitsDecision reports whether an AdminRequest would have anything to act on:
// a suspension, or quarantined or accepted mail.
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

	for s, f := range c.Folders {
		summary.Copies[s] = CopySummary{
			IsRecorded: f != nil, Messages: int(f.countMessages()), Visible: int(f.countVisible()),
			Exemption: c.bumpExemption(user, Side(s)), IsEmptied: c.IsEmptied[s], IsOnlyCopy: c.IsOnlyOn[s],
		}
	}
	summary.Copies[c.Passive].Damage = c.Damage
	return summary
}
