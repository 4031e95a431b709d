package scheduler

import (
	"context"
	"maps"
	"slices"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// Dovecot denies a disabled account, so no job can copy it to a new server. A site that renews both servers in turn would lose such
// mailboxes without any fault. So each report names the mailboxes that only one server has, and giving up that server needs consent.

// listUnreplicated returns for each server the mailboxes that the other one lacks as a whole. The caller holds p.mu.
func (p *Pair) listUnreplicated() (users [2][]string) {
	for _, user := range slices.Sorted(maps.Keys(p.accounts)) {
		for _, s := range replication.BothSides {
			if p.accounts[user].isOnlyOn(s) {
				users[s] = append(users[s], user)
			}
		}
	}
	return users
}

func (a *account) isOnlyOn(s side) bool {
	isEmpty := a.last.Copies[s].IsRecorded && a.last.Copies[s].Messages == 0
	hasFiles := a.seen[s] != 0 || a.isUnmounted[s]

	switch {
	case isEmpty || a.last.IsRemoved:
		return false
	case hasFiles && a.seen[s.Other()] == 0:
		return true
	case a.isDisabled() && (a.wasLocated() || a.isUnlisted):
		// The files are on both servers, perhaps by rsync, or on neither. Or the name was dropped before it has ever worked.
		return false
	}
	return a.last.Copies[s].IsOnly
}

// adoptRoster adds the mailboxes that only the peer remembers, because this host is new. It must precede the first look.
func (p *Pair) adoptRoster(ctx context.Context) error {
	found, err := p.servers.survey(ctx, peer, doveadm.SurveyRequest{WantsRoster: true})
	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.loadAccounts()
	for _, l := range found.Roster {
		if p.accounts[l.User] == nil {
			p.accounts[l.User] = p.openAccount(l.User)
		}
		if a := p.accounts[l.User]; a.last.Locations[peer].Mail == "" {
			a.last.Locations[peer] = l
		}
	}
	p.hasRoster = true
	return nil
}
