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

// refreshAccounts updates the set of known mailboxes and returns them, sorted by
// name. It queries the active server, since that's where mail is delivered.
//
// Dovecot's list can be silently incomplete and may omit disabled accounts, so
// once a user has been listed, we keep the account until its files are gone.
func (p *Pair) refreshAccounts(ctx context.Context, active side) (all []*account, err error) {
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
		// A disabled account whose name reappears may be a new user with a
		// different home directory. Surveys would still see the old, unchanged
		// files, so force a job to look up the mailbox's location again.
		hasReturned := a.isUnlisted && isListed[user]
		if hasReturned && a.isDisabled() {
			a.pathDoubtedAt = time.Now()
		}
		a.isUnlisted = !isListed[user]

		// Only forget accounts while surveys can show that their files are
		// missing. Until both servers are seeded, the files may just not have
		// been copied yet.
		areBothSeeded := p.seeded[local] && p.seeded[peer]
		canSeeFiles := p.usesFingerprints && areBothSeeded
		isFormerName := a.isUnlisted && a.isDisabled() && !a.isRunning && p.ownerOf(a) != nil
		if canSeeFiles && a.isGone() || isFormerName {
			delete(p.accounts, user)
			_ = p.site.Forget(user) // delete the checkpoint, so that a future user with this name starts from scratch
		}
	}

	p.pruneSuspects()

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
		p.accounts[user].isRestored = true
	}
}

// openAccount creates the account for user, and loads its checkpoint if there is one.
func (p *Pair) openAccount(user string) *account {
	a := &account{user: user, knownSince: time.Now()}
	// Every mailbox gets a job once per checkInterval to look up its location.
	// Pretend that the last lookup was at a random time, to stagger those jobs.
	a.locatedAt = time.Now().Add(-rand.N(checkInterval))
	a.replicator, a.checkpoint = p.site.Open(user)
	if p.inSync.has(p.inSync.Activation, user) {
		a.unchangedInActivation = p.inSync.Activation
	}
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

	// The last survey found no files on either server, and not because a disk
	// is unmounted.
	hasNoFiles := a.wasLocated() && a.fingerprints == fingerprints{} && a.isUnmounted == [2]bool{}
	// The latest job started with these same fingerprints, so a job has looked
	// at the mailbox since its files vanished. We know that there has been a
	// job, because isDisabled is based on its result.
	wasInspected := a.startFingerprints == a.fingerprints
	return hasNoFiles && wasInspected
}

// wasLocated reports whether we know the mailbox's index directory, so that a
// zero fingerprint really means that its files are missing. It only checks the
// peer's. Jobs look up the local one first, and a newly installed driver may
// never learn the local one for a disabled account, which it only knows from
// the peer's records (see adoptRoster).
func (a *account) wasLocated() bool { return a.checkpoint.Locations[peer].Index != "" }
