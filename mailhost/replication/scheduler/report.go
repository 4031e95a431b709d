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
	var known, emptied, withMail, neverCopied, unexplained int
	isSeeding, loss := false, p.findMassLoss(active)
	for _, user := range slices.Sorted(maps.Keys(p.accounts)) {
		a := p.accounts[user]
		if a.last.Quarantined > 0 {
			r.Quarantined = append(r.Quarantined, QuarantinedMail{Mailbox: user, Messages: a.last.Quarantined})
		}
		if a.isDisabled() { // it cannot be copied, and no user misses it in a failover
			continue
		}
		known++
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
			emptied++
		case a.last.Activation == 0:
			neverCopied++
		case a.last.Copies[local].Messages > 0:
			withMail++
		}

		// The passive server is still being seeded if a mailbox lacks its old mail, unless its job has failed without progress.
		hasError := a.err != nil && a.state != replication.ReseedPending
		hasFailed := hasError && !a.isRunning && !a.hasGained
		lacksOldMail := damage == replication.Emptied || a.last.Activation == 0
		if lacksOldMail && !hasFailed {
			isSeeding = true
		}

		// A bad file concerns one user, and must not cost the others their failover. Other failures may be those of the server.
		if lacksOldMail && !a.isBadFile {
			unexplained++
		}
	}

	// A server that was seeded is new again if the list had only a few of the users then.
	isNew := neverCopied > known/2
	hasNewSecret := errors.Is(roundErr, sshlink.ErrSecret) && !r.IsPeerActive // it was set up anew
	lacksMost := emptied > withMail || isNew
	if lacksMost || hasNewSecret {
		r.Damage = replication.Emptied
	}

	// The boundary may fail over to a seeded server. So a list with wrong names must not make an empty server look seeded. Such a
	// list looks like one with disabled accounts. If there are any, another user must have mail that was copied.
	isListCredible := known == len(p.accounts) || withMail > 0
	hasGoodList := known > 0 && isListCredible
	hasTriedAll := roundErr == nil && !isSeeding
	lacksFew := unexplained <= max(1, known/100) && r.Damage != replication.Emptied
	r.IsSeeded = hasGoodList && hasTriedAll && lacksFew

	if roundErr != nil {
		r.Failed, r.Waiting, r.Err = nil, 0, roundErr
	}
	return r
}
