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

// Result describes the state of the passive server's mailboxes after a round.
type Result struct {
	IsPeerActive bool // the passive server described here is the local one
	// Mailboxes counts all accounts, including disabled ones.
	Mailboxes int
	Waiting   int // mailboxes that haven't failed, but were never synced or are more than slowThreshold (a minute) behind
	// Through is the data-through time of the Healthy mailboxes. It is zero if no
	// mailbox is healthy.
	Through     time.Time
	Healthy     []string
	Exceptions  []Exception       // mailboxes that Through doesn't cover
	Naming      mail.Naming       // how addresses map to mailbox names
	Quarantined []QuarantinedMail // mailboxes with quarantined mail, which can still be healthy
	// Damage is RolledBack if any mailbox is missing old mail on the passive
	// server, and Emptied if the whole server should be treated as empty, which
	// stops the cluster from failing over to it.
	Damage       replication.Damage
	Unreplicated [2][]string // mailboxes that exist on only one server, indexed by that server's side
	// IsSeeded means that this round found the passive server to have the
	// users' existing mail, with few exceptions (see seedStats.seeded). It's
	// false if the round failed. Pair.seeded remembers the answer between
	// rounds.
	IsSeeded bool
	// Seeding is the progress of any initial syncs, or zero if there are none.
	Seeding api.Seeding
	// FinalPhaseDeadline and CatchUpDeadline are zero unless this round has
	// ended that phase of a switchover. Pair.synchronize then sets the field to
	// the cluster's deadline for the phase, which tells the cluster that it's
	// over.
	FinalPhaseDeadline mail.Time

	CatchUpDeadline mail.Time
	// Compared records when Dovecot last compared each mailbox's two copies, so
	// that older mail needn't be resubmitted. Pair.synchronize sets it only
	// along with FinalPhaseDeadline.
	Compared []api.ComparedMailbox

	StaleSubscriptions int  // number of mailboxes whose folder subscriptions couldn't be replicated
	WipedMailboxes     int  // number of existing users who have lost most of their mail on both servers
	NeedsRestart       bool // Dovecot's layout has changed since the service started

	// Failed lists the enabled mailboxes whose job failed or is too slow. It
	// can overlap with both Healthy and Exceptions, which say how up to date
	// each mailbox is.
	Failed []Failure
	Err    error // why the whole round failed; if set, Failed is empty

	summarizedAt time.Time
}

// Failure describes a mailbox that couldn't be synced.
type Failure struct {
	Mailbox string
	State   replication.State
	Err     error
}

// QuarantinedMail counts one mailbox's quarantined messages.
type QuarantinedMail struct {
	Mailbox  string
	Messages int
}

// summarize builds the Result of a round. If roundErr is non-nil, it's reported
// instead of the individual mailboxes' failures.
//
// Besides listing problems, summarize uses the counts in seedStats to decide
// whether the passive server as a whole is seeded, or should be treated as
// empty.
func (p *Pair) summarize(roles Roles, roundErr error) Result {
	p.mu.Lock()
	defer p.mu.Unlock()
	active, passive := roles.Source, roles.Source.Other()
	r := Result{IsPeerActive: active == peer, Mailboxes: len(p.accounts), Naming: p.Naming, summarizedAt: time.Now()}
	// Fill in r.Healthy, r.Exceptions and r.Through.
	p.classifyMailboxes(&r, passive)
	r.Unreplicated, r.Seeding = p.listUnreplicated(), p.measureSeeding(passive)
	r.NeedsRestart = p.needsRestart

	stats := seedStats{total: len(p.accounts)}
	loss := p.detectMassLoss(active)
	for _, user := range slices.Sorted(maps.Keys(p.accounts)) {
		a := p.accounts[user]
		if a.checkpoint.Quarantined > 0 {
			r.Quarantined = append(r.Quarantined, QuarantinedMail{Mailbox: user, Messages: a.checkpoint.Quarantined})
		}
		if a.isDisabled() { // it can't be synced, and nobody will miss it after a failover
			continue
		}
		if a.checkpoint.AliasOf != "" && a.err == nil { // its mailbox is counted under the owner's name
			stats.total--
			continue
		}
		stats.enabled++
		if a.checkpoint.HasStaleSubscriptions {
			r.StaleSubscriptions++
		}
		if a.checkpoint.Lost > 0 && !a.isUnlisted {
			r.WipedMailboxes++
		}

		// A new user on a seeded server gets some time for the first sync
		// before counting as waiting.
		isNewUser := p.seeded[passive] && time.Since(a.knownSince) < slowThreshold
		switch failure := a.failureToReport(roles.isSwitching()); {
		case failure.Err != nil:
			r.Failed = append(r.Failed, blameMassLoss(loss, failure))
		case p.isSuspect(a) && !a.checkpoint.NeedsReseed:
			r.Failed = append(r.Failed, Failure{Mailbox: user, State: replication.Failed, Err: errSuspect})
		// Allow for a.backoff, the time that we deliberately leave between the
		// mailbox's jobs.
		case time.Since(a.checkpoint.Through) > slowThreshold+a.backoff && !isNewUser:
			r.Waiting++
		}

		// A single mailbox can raise the server's level only to RolledBack.
		damage := a.passiveDamage(passive)
		r.Damage = max(r.Damage, min(damage, replication.RolledBack))
		switch {
		case damage == replication.Emptied:
			stats.isLoneReseed = stats.emptied == 0 && p.seeded[passive] && a.isReseeding(passive)
			stats.emptied++
		case a.checkpoint.PushActivation == 0 && roundErr != nil && a.isRestored && a.endedAt.IsZero():
			// The account may be disabled, which only a job can tell. p.seeded
			// already reflects what we knew before the restart.
		case a.checkpoint.PushActivation == 0:
			stats.neverSynced++
		default: // already seeded, even if it has been rolled back since
			// The checkpoint's message counts date from the last sync, when
			// both sides matched, so either side will do.
			if a.checkpoint.Copies[local].Messages > 0 {
				stats.withMail++
			}
			continue
		}

		// This mailbox isn't seeded. It's pending unless we've given up waiting
		// for it, because its last job failed without copying more mail and no
		// retry is running. ReseedPending isn't a real failure: the job is only
		// waiting for us to report the damage.
		failed := a.err != nil && a.state != replication.ReseedPending
		if !failed || a.isRunning || a.madeProgress {
			stats.pending++
		}

		// A file that Dovecot can't copy affects only one user, so it shouldn't
		// prevent a failover for everyone else. Any other failure could be a
		// problem with the server.
		if !a.failedOnBadFile {
			stats.unexcused++
		}
	}

	// If the passive peer no longer has our shared secret, assume that it was
	// reinstalled and has no mail.
	peerLostSecret := errors.Is(roundErr, sshlink.ErrSecret) && !r.IsPeerActive
	if stats.mostlyEmpty() || peerLostSecret {
		r.Damage = replication.Emptied
	}
	r.IsSeeded = roundErr == nil && stats.seeded()

	if roundErr != nil {
		r.Failed, r.Waiting, r.Err = nil, 0, roundErr
	}
	return r
}

// seedStats holds the mailbox counts that decide whether the passive server is
// seeded.
type seedStats struct {
	total   int // including disabled accounts
	enabled int

	// Each enabled mailbox is in at most one of these groups.
	emptied     int // the passive copy lost all its mail
	neverSynced int
	withMail    int // synced at least once, and not empty

	// isLoneReseed means that the only emptied mailbox is one that we archived
	// on a seeded server.
	isLoneReseed bool

	// These count the emptied and never-synced mailboxes, and can overlap.
	pending   int // still syncing or waiting to start; must be zero for seeding to finish
	unexcused int // not blocked by a bad file in the mailbox; a few are tolerated
}

// mostlyEmpty reports whether the passive server should be treated as empty,
// because more mailboxes have lost their mail than still have some, or most
// were never synced. The latter can happen even after seeding, if most users
// were missing from the user list at the time.
//
// One user's reseed doesn't rule out a failover for the others, even if they
// have no mail yet.
func (s seedStats) mostlyEmpty() bool {
	isExcused := s.isLoneReseed && s.enabled > 1
	return s.emptied > s.withMail && !isExcused || s.neverSynced > s.enabled/2
}

// seeded reports whether seeding has finished. The cluster may fail over to a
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
	return s.unexcused <= max(1, s.enabled/100)
}
