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

// A user's first login after an activation triggers a UID bump.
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

// closedRound records that a switchover's final round completed while the
// active server was closed and had no sessions. runRound saves it for the first
// round of the next activation. The zero value allows no exemptions.
type closedRound struct {
	activation uint64
	closedSide side
	// closedUntil is when closedSide would reopen to users by itself.
	closedUntil time.Time
}

// allowsExemptionsIn checks conditions 1 and 2. It reports whether current
// belongs to the activation right after c's, with the roles swapped, and began
// before the old server could reopen. That also covers condition 2, because a
// round tells both servers their UID blocks before it sets current.began, and
// gives up if it can't.
func (c closedRound) allowsExemptionsIn(current round) bool {
	return c.activation+1 == current.activation && c.closedSide == current.passive && current.began.Before(c.closedUntil)
}

// exemptionsFile stores the most recent grant. On disk, exemptions are called waivers.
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

// reloadExemptionSettings checks condition 5, and records the result in
// p.forbidsBumpExemptions. It's called in the final phase of every switchover,
// because a site can add a shared namespace at any time.
func (p *Pair) reloadExemptionSettings(ctx context.Context) {
	l, err := dovecot.ReadLayout(ctx, p.Local)

	// Settings that make doveadm trust its indexes also rule out exemptions. A
	// sync could then have missed a delivery, so we can't be sure of condition 3.
	// Nor can we if the list index has just been turned off.
	p.forbidsBumpExemptions = err != nil || l.MayShare || l.TrustsIndexes || !l.HasListIndex
}

// grantExemptions tells the active (new) server which mailboxes can skip the
// UID bump, by checking conditions 3 and 4 for each. The caller must have
// checked the other conditions and run the round's survey.
func (p *Pair) grantExemptions(ctx context.Context, all []*account, current round) {
	lastGrant, next := statedir.Load[grant](p.files, exemptionsFile), grant{Activation: current.activation}
	previous := current.activation - 1

	p.mu.Lock()
	for _, a := range all {
		// Condition 3: the last job succeeded, and the survey shows no change or
		// delivery since. Each server has its own exemption, a digest of the username
		// and its folder counters. It's empty unless that server had all of the
		// other's UIDs at the last sync.
		exemption := a.checkpoint.Copies[current.active].Exemption
		isInSync := exemption != "" && a.err == nil && a.isUnchanged()
		// Condition 4. The old server, now passive, must have bumped the mailbox in
		// the previous activation, or been granted an exemption then that still
		// matches its counters.
		noBumpDue := a.checkpoint.BumpedIn == previous || lastGrant.has(previous, a.checkpoint.Copies[current.passive].Exemption)
		if isInSync && noBumpDue {
			next.Exemptions = append(next.Exemptions, exemption)
		}
	}
	p.mu.Unlock()
	slices.Sort(next.Exemptions)

	// The exemptions only apply to a bump into this activation's block. Store
	// the grant for the next switchover even if we can't send it, since the
	// mailboxes met the conditions either way.
	block := replication.FirstBlock(current.activation, current.active)
	err := p.server(current.active).ExemptFromUIDBump(ctx, block, next.Exemptions)
	if err := errors.Join(err, statedir.Store(p.files, exemptionsFile, next)); err != nil {
		p.Logger.Warn("cannot update UID bump exemptions", "error", err)
	}
}
