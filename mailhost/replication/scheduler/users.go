package scheduler

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"mailraft/mailhost/statedir"
)

// This file keeps the list of the mailboxes, which outlasts the lists of Dovecot.

// usersFile has the names of all mailboxes, so that a restart does not forget a user whom Dovecot has stopped listing.
const usersFile = "users"

// listUsers returns the mailboxes of all users, in the order of their names. A list can be incomplete without an error, and may
// lack disabled accounts. So a user who was listed once stays, until the files are gone.
//
// The list comes from the active server, because its users are those who get mail.
func (p *Pair) listUsers(ctx context.Context, active side) (all []*account, err error) {
	listed, err := p.reach(active).ListUsers(ctx)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.loadAccounts()

	isListed := make(map[string]bool, len(listed))
	for _, user := range listed {
		isListed[user] = true
		if p.accounts[user] == nil {
			p.accounts[user] = p.openAccount(user)
		}
	}

	for user, a := range p.accounts {
		// A name that returns may have a new owner with another home, while the old files look unchanged. Setting doubtedAt makes a
		// job ask Dovecot again where the mailbox is.
		hasReturned := a.isUnlisted && isListed[user]
		if hasReturned && a.isDisabled() {
			a.doubtedAt = time.Now()
		}
		a.isUnlisted = !isListed[user]

		// A server that is not seeded lacks the files of many users, so missing files prove nothing there.
		areBothSeeded := p.seeded[local] && p.seeded[peer]
		canSeeFiles := p.looksAtFiles && areBothSeeded
		if canSeeFiles && a.isGone() {
			delete(p.accounts, user)
			_ = p.site.Forget(user) // a later user of this name is another one
		}
	}

	// Keep the names for the next start.
	users := slices.Sorted(maps.Keys(p.accounts))
	if !slices.Equal(users, p.storedUsers) {
		if err := statedir.Store(p.files, usersFile, users); err != nil {
			return nil, err
		}
		p.storedUsers = users
	}

	for _, user := range users {
		all = append(all, p.accounts[user])
	}
	return all, nil
}

// loadAccounts begins after a start with the users that the last process knew. The caller holds p.mu.
func (p *Pair) loadAccounts() {
	if p.accounts != nil {
		return
	}

	p.accounts, p.storedUsers = map[string]*account{}, statedir.Load[[]string](p.files, usersFile)
	for _, user := range p.storedUsers {
		p.accounts[user] = p.openAccount(user)
	}
}

func (p *Pair) openAccount(user string) *account {
	a := &account{user: user, knownSince: time.Now()}
	a.checkedAt = time.Now().Add(-rand.N(checkInterval)) // spreads the checks
	a.replicator, a.last = p.site.Open(user)
	return a
}

// isGone reports whether a user is neither listed nor known, and has no mailbox any more on either server.
func (a *account) isGone() bool {
	if a.isRunning {
		return false
	}
	if !a.isUnlisted || !a.isDisabled() {
		return false
	}
	if a.last.IsRemoved {
		return true
	}

	hasNoFiles := a.wasLocated() && a.seen == fingerprints{} && a.isUnmounted == [2]bool{}
	wasInspected := a.startedWith == a.seen // a job has looked for remaining files since they vanished
	return hasNoFiles && wasInspected
}

// wasLocated reports whether fingerprints would show the files of the mailbox. The peer is located last, and its roster outlives this host.
func (a *account) wasLocated() bool { return a.last.Locations[peer].Index != "" }
