package scheduler

import (
	"errors"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/sshlink"
)

// This file turns the states of all mailboxes into the Result of a round, which the boundary gets as a report.

// Result is the state of the mailboxes after a round.
type Result struct {
	IsPeerActive bool // the other fields describe the local server, and not the peer
	Mailboxes    int
	Waiting      int // number of mailboxes that have not failed, but were never copied, or are behind by more than a minute
	// Through is the time before which the passive server has all mail of the Healthy mailboxes. It is zero if there are none.
	Through      time.Time
	Healthy      []string
	Exceptions   []Exception       // the mailboxes for which Through does not hold
	Naming       mail.Naming       // how the names of the mailboxes follow from addresses
	Quarantined  []QuarantinedMail // these mailboxes may be healthy nevertheless
	Damage       replication.Damage
	Unreplicated [2][]string // by server: the mailboxes that the other one lacks as a whole
	// IsSeeded means that the round has listed the users, and that the passive server has the old mail of all whom Dovecot
	// knows, although single mailboxes may have failed.
	IsSeeded   bool
	Seeding    api.Seeding
	Switchover mail.Time // the deadline of the switchover for which the users' sessions were ended, or zero

	CatchUp  mail.Time             // the deadline of the catch-up that this round has ended, or zero
	Compared []api.ComparedMailbox // only with Switchover

	StaleSubscriptions int // number of mailboxes whose folder subscriptions couldn't be replicated

	Failed []Failure // without disabled accounts
	Err    error     // why the round could not be completed; Failed is empty then

	madeAt time.Time
}

// Failure is a mailbox that has failed.
type Failure struct {
	Mailbox string
	State   replication.State
	Err     error
}

// QuarantinedMail counts the messages of one mailbox that the servers keep in quarantine until an administrator decides.
type QuarantinedMail struct {
	Mailbox  string
	Messages int
}

// summarize returns the result of a round. If the round has failed, it leaves out the failures of single mailboxes.
func (p *Pair) summarize(roles Roles, roundErr error) Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	active, passive := roles.Source, roles.Source.Other()
	r := Result{IsPeerActive: active == peer, Mailboxes: len(p.accounts), Naming: p.Naming, madeAt: time.Now()}
	p.divideMailboxes(&r, passive)
	r.Unreplicated, r.Seeding = p.listUnreplicated(), p.measureSeeding(passive)

	// Count the mailboxes by their state.
	stats := seedStats{total: len(p.accounts)}
	loss := p.findMassLoss(active)
	for _, user := range slices.Sorted(maps.Keys(p.accounts)) {
		a := p.accounts[user]
		if a.last.Quarantined > 0 {
			r.Quarantined = append(r.Quarantined, QuarantinedMail{Mailbox: user, Messages: a.last.Quarantined})
		}
		if a.isDisabled() { // it cannot be copied, and no user misses it in a failover
			continue
		}
		stats.enabled++
		if a.last.HasStaleSubscriptions {
			r.StaleSubscriptions++
		}

		isNewUser := p.seeded[passive] && time.Since(a.knownSince) < patience
		switch failure := a.findFailure(roles.isSwitching()); {
		case failure.Err != nil:
			r.Failed = append(r.Failed, blameMassLoss(loss, failure))
		case time.Since(a.last.Through) > patience+a.pause && !isNewUser:
			r.Waiting++
		}

		// A single emptied mailbox makes the server only RolledBack. Whether the whole server is Emptied is decided after the loop.
		damage := a.findDamage(passive)
		r.Damage = max(r.Damage, min(damage, replication.RolledBack))
		switch {
		case damage == replication.Emptied:
			stats.emptied++
		case a.last.Activation == 0:
			stats.neverSynced++
		default: // already seeded
			if a.last.Copies[local].Messages > 0 {
				stats.withMail++
			}
			continue
		}

		// This mailbox isn't seeded. Keep waiting for it unless its last job failed
		// without making progress and no retry is running.
		failed := a.err != nil && a.state != replication.ReseedPending
		if !failed || a.isRunning || a.hasGained {
			stats.pending++
		}

		// A bad file concerns one user, and must not cost the others their failover. Other failures may be those of the server.
		if !a.isBadFile {
			stats.unexplained++
		}
	}

	hasNewSecret := errors.Is(roundErr, sshlink.ErrSecret) && !r.IsPeerActive // it was set up anew
	if stats.mostlyEmpty() || hasNewSecret {
		r.Damage = replication.Emptied
	}
	r.IsSeeded = roundErr == nil && stats.seeded()

	if roundErr != nil {
		r.Failed, r.Waiting, r.Err = nil, 0, roundErr
	}
	return r
}

// seedStats holds the mailbox counts that decide whether the passive server is
// seeded, meaning that it has received the users' existing mail.
type seedStats struct {
	total   int // including disabled accounts
	enabled int

	// Each enabled mailbox is in at most one of these groups.
	emptied     int // the passive copy lost all its mail
	neverSynced int
	withMail    int // synced at least once, and not empty

	// Among the emptied and never-synced mailboxes (these two can overlap):
	pending     int // still syncing, or waiting to start
	unexplained int // not blocked by a bad file in the mailbox
}

// mostlyEmpty reports whether the passive server is missing so many mailboxes
// that it should be treated as empty. This can happen even after seeding, if
// most users were missing from the user list at the time.
func (s seedStats) mostlyEmpty() bool {
	return s.emptied > s.withMail || s.neverSynced > s.enabled/2
}

// seeded reports whether seeding has finished. The boundary may fail over to a
// seeded server, so a false positive could leave users with empty mailboxes.
func (s seedStats) seeded() bool {
	if s.enabled == 0 || s.pending > 0 || s.mostlyEmpty() {
		return false
	}

	// Wrong names in the user list look just like disabled accounts and get
	// skipped, which could make an empty server appear seeded. So if we skipped
	// any, require at least one synced mailbox with mail in it.
	if s.enabled < s.total && s.withMail == 0 {
		return false
	}

	// Tolerate one unseeded mailbox or 1% of the enabled ones, whichever is
	// greater, not counting those blocked by a bad file.
	return s.unexplained <= max(1, s.enabled/100)
}
