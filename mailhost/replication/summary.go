package replication

import (
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/statedir"
)

// Summary is all that other packages learn of a checkpoint. It is a value, so they can read it while the next job runs.
type Summary struct {
	Activation uint64    // of the last push; zero if the mailbox was never copied
	Claimed    uint64    // the last activation in which a job has seen that the active server has claimed the mailbox
	Through    time.Time // the passive server has all that the active one had at this time; zero: unknown
	// Fingerprints are zero, or the mailboxes are equal while both servers have them, whichever is active.
	Fingerprints Fingerprints
	Locations    [2]doveadm.Location
	MovedAt      time.Time // when the name was last found to lead to another mailbox than before
	Copies       [2]CopySummary
	SeedSize     int64 // the bytes of the active mailbox at its first copy

	IsSuspended bool
	NeedsReseed bool
	Quarantined int // messages that the servers keep until an administrator decides
	Accepted    int // messages that they still keep after their loss was accepted

	HasStaleSubscriptions bool // the passive server's folder subscriptions are out of date

	LostAt         time.Time // when a job failed while the active server lacked most mailboxes; zero after a success
	IsBeingRemoved bool      // the user was removed, and the passive mailbox is not archived yet
	IsRemoved      bool      // that mailbox was archived, and both servers have denied the name ever since
}

// CopySummary describes the mailbox on one server.
type CopySummary struct {
	IsRecorded bool // a push was verified, and no mailbox was archived since
	Messages   int  // at that push
	Shown      int  // those of them that were not deleted

	// Waiver lets this server continue the UIDs of the other one, while both have the Fingerprints. It is empty if that is unsafe.
	Waiver mailbox.Waiver

	Damage    Damage // that a job has found while the server was passive
	IsEmptied bool   // the server was active, and had lost all mail, at the last comparison
	IsOnly    bool   // the other server has never got the mail, or has lost it all
}

// AwaitsDecision reports whether an Order can have any effect.
func (s Summary) AwaitsDecision() bool { return s.IsSuspended || s.Quarantined > 0 || s.Accepted > 0 }

// ReadSummary returns the summary of a user's checkpoint as it is on the disk. It is zero if there is none.
func ReadSummary(dir statedir.Files, user string) Summary {
	c := loadCheckpoint(dir, user)
	return c.summarize(user)
}

func (c *checkpoint) summarize(user string) Summary {
	summary := Summary{
		Activation: c.Activation, Claimed: c.Claimed, Through: c.Through, Fingerprints: c.Fingerprints,
		Locations: c.Locations, MovedAt: c.MovedAt, SeedSize: c.SeedSize,
		IsSuspended: c.isSuspended(), NeedsReseed: c.needsReseed(), Quarantined: c.Quarantined, Accepted: c.Accepted,
		LostAt: c.LostAt, IsBeingRemoved: c.Removal != nil, IsRemoved: c.IsRemoved,
		HasStaleSubscriptions: c.HasStaleSubscriptions,
	}

	for s, f := range c.Folders {
		summary.Copies[s] = CopySummary{
			IsRecorded: f != nil, Messages: int(f.countMessages()), Shown: int(f.countShown()),
			Waiver: c.findWaiver(user, Side(s)), IsEmptied: c.IsEmptied[s], IsOnly: c.IsOnlyOn[s],
		}
	}
	summary.Copies[c.Passive].Damage = c.Damage
	return summary
}
