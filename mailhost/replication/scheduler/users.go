package scheduler

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"mailraft/mailhost/statedir"
)

// This file maintains the set of known mailboxes, including those that Dovecot
// no longer lists.

// usersFile stores the names of all known mailboxes, so that unlisted users
// aren't forgotten on restart.
const usersFile = "users"

// listUsers updates the set of known mailboxes and returns them, sorted by
// name. It queries the active server, since that's where mail is delivered.
//
// Dovecot's list can be silently incomplete and may omit disabled accounts, so
// once a user has been listed, we keep the account until its files are gone.
func (p *Pair) listUsers(ctx context.Context, active side) (all []*account, err error) {
	listed, err := p.server(active).ListUsers(ctx)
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
		// A name that reappears may belong to a new user with a different home
		// directory, while the old files look unchanged. Setting doubtedAt
		// forces a job to look up its location again.
		hasReturned := a.isUnlisted && isListed[user]
		if hasReturned && a.isDisabled() {
			a.doubtedAt = time.Now()
		}
		a.isUnlisted = !isListed[user]

		// Missing files prove nothing until both servers are seeded, since they
		// may just not have been copied yet.
		areBothSeeded := p.seeded[local] && p.seeded[peer]
		canSeeFiles := p.usesFingerprints && areBothSeeded
		if canSeeFiles && a.isGone() {
			delete(p.accounts, user)
			_ = p.site.Forget(user) // a future user with this name must start from scratch
		}
	}

	// Save the names for the next startup.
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

// loadAccounts initializes p.accounts from usersFile, if it hasn't been
// already. p.mu must be held.
func (p *Pair) loadAccounts() {
	if p.accounts != nil {
		return
	}

	p.accounts, p.storedUsers = map[string]*account{}, statedir.Load[[]string](p.files, usersFile)
	for _, user := range p.storedUsers {
		p.accounts[user] = p.openAccount(user)
	}
}

// openAccount creates the account for user, and loads its checkpoint if there is one.
func (p *Pair) openAccount(user string) *account {
	a := &account{user: user, knownSince: time.Now()}
	a.checkedAt = time.Now().Add(-rand.N(checkInterval)) // stagger the hourly checks
	a.replicator, a.checkpoint = p.site.Open(user)
	return a
}

// isGone reports whether the account can be forgotten. Dovecot must neither
// list nor accept the user. In addition, either a job has archived the removed
// user's mailbox, or the files no longer exist on either server.
func (a *account) isGone() bool {
	if a.isRunning {
		return false
	}
	if !a.isUnlisted || !a.isDisabled() {
		return false
	}
	if a.checkpoint.IsRemoved {
		return true
	}

	// Both fingerprints are zero, and not because a disk is unmounted.
	hasNoFiles := a.wasLocated() && a.fingerprints == fingerprints{} && a.isUnmounted == [2]bool{}
	wasInspected := a.startFingerprints == a.fingerprints // a job has checked for leftover files since they vanished
	return hasNoFiles && wasInspected
}

// wasLocated reports whether we know where the mailbox's files should be, so
// that a zero fingerprint really means they're missing. It checks the peer's
// location because jobs look that up last, and because the peer's roster
// preserves it if this host is replaced.
func (a *account) wasLocated() bool { return a.checkpoint.Locations[peer].Index != "" }
