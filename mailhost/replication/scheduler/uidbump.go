package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

// A user's first login after an activation triggers a UID bump. Our hook, which
// Dovecot runs before each login and delivery, moves the mailbox's next IMAP
// UIDs into a new range (a block), so that the new server can't reuse any that
// the old one assigned.
//
// The bump accounts for most of that login's cost, so this file avoids it where
// possible. After a switchover, a mailbox is exempt if the old server hasn't
// assigned any UIDs that the new one is missing, and won't assign more without
// a bump of its own. That requires all of the following:
//
//  1. The switchover's final round ended every session on the old server, which
//     has been closed to users ever since.
//  2. The old server knows its next UID block, so any later login or delivery
//     there will trigger a bump.
//  3. A survey after that shows the mailbox unchanged on both servers, with no
//     delivery in progress.
//  4. The old server bumped the mailbox during its own activation, or was
//     exempt and still has the same counters. Otherwise a bump from an earlier
//     failover is still due, because mail clients may have cached UIDs that
//     were lost with a disk.
//  5. Users can't access each other's folders, since a login bumps only the
//     user's own.
//
// Only the first round of an activation can establish this. When in doubt, we
// grant no exemption and the hook bumps the UIDs as usual.

// closedRound describes a round that completed while the active server was
// closed and had no sessions. The zero value allows no exemptions.
type closedRound struct {
	activation  uint64
	closedSide  side
	closedUntil time.Time
}

// precedes checks conditions 1 and 2. It reports whether current belongs to the
// activation right after c's, with the roles swapped and the old server still
// closed. The current round must already have told the servers their UID
// blocks.
func (c closedRound) precedes(current round) bool {
	return c.activation+1 == current.activation && c.closedSide == current.passive && current.began.Before(c.closedUntil)
}

// exemptionsFile stores the most recent grant.
const exemptionsFile = "waivers"

// grant is the set of exemptions given to the active server for one activation.
type grant struct {
	Activation uint64              `json:"Activation"`
	Exemptions []mailbox.Exemption `json:"Waivers"` // sorted
}

func (g grant) has(activation uint64, exemption mailbox.Exemption) bool {
	_, isFound := slices.BinarySearch(g.Exemptions, exemption)
	return isFound && g.Activation == activation
}

// checkExemptionSettings determines whether Dovecot's settings allow exemptions
// (condition 5). It rereads them because a site can add a shared namespace at
// any time.
func (p *Pair) checkExemptionSettings(ctx context.Context) {
	l, err := dovecot.ReadLayout(ctx, p.Local)

	// If Dovecot is configured to trust its indexes, a comparison may have
	// missed a delivery.
	p.forbidsExemptions = err != nil || l.MayShare || l.TrustsIndexes
}

// grantExemptions tells the active server which mailboxes can skip the UID
// bump, by checking conditions 3 and 4 for each. It must be called after the
// round's survey.
func (p *Pair) grantExemptions(ctx context.Context, all []*account, current round) {
	lastGrant, next := statedir.Load[grant](p.files, exemptionsFile), grant{Activation: current.activation}
	previous := current.activation - 1

	p.mu.Lock()
	for _, a := range all {
		// An exemption is a digest of the username and the folders' counters,
		// so it stops matching if the mailbox changes. It's empty unless this
		// server had all of the other's UIDs at the last sync.
		exemption := a.checkpoint.Copies[current.active].Exemption
		isInSync := exemption != "" && a.err == nil && a.isUnchanged()
		noBumpDue := a.checkpoint.BumpedIn == previous || lastGrant.has(previous, a.checkpoint.Copies[current.passive].Exemption)
		if isInSync && noBumpDue {
			next.Exemptions = append(next.Exemptions, exemption)
		}
	}
	p.mu.Unlock()
	slices.Sort(next.Exemptions)

	block := replication.FirstBlock(current.activation, current.active)
	err := p.server(current.active).ExemptFromUIDBump(ctx, block, next.Exemptions)
	if err := errors.Join(err, statedir.Store(p.files, exemptionsFile, next)); err != nil {
		p.Logger.Warn("cannot update UID bump exemptions", "error", err)
	}
}
