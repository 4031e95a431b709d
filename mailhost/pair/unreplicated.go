package pair

import (
	"context"
	"maps"
	"slices"

	"mailraft/mailhost/doveadm"
)

// Dovecot denies a disabled account, so no job can copy it to a new server. A site that renews both servers in turn would lose such
// mailboxes without any fault. So each report names the mailboxes that only one server has, and giving up that server needs consent.

// listUnreplicated returns for each server the mailboxes that the other one lacks as a whole. The caller holds p.mu.
func (p *Pair) listUnreplicated() (users [2][]string) {
	for _, user := range slices.Sorted(maps.Keys(p.jobs)) {
		for _, s := range bothSides {
			if p.jobs[user].isOnlyOn(s) {
				users[s] = append(users[s], user)
			}
		}
	}
	return users
}

func (j *job) isOnlyOn(s side) bool {
	isEmpty := j.last.Folders[s] != nil && j.last.Folders[s].countMessages() == 0
	hasFiles := j.seen[s] != 0 || j.isUnmounted[s]

	switch {
	case isEmpty || j.last.IsRemoved:
		return false
	case hasFiles && j.seen[s.other()] == 0:
		return true
	case j.isDisabled() && (j.wasLocated() || j.isUnlisted):
		// The files are on both servers, perhaps by rsync, or on neither. Or the name was dropped before it has ever worked.
		return false
	}
	return j.last.IsOnlyOn[s]
}

// noteUnreplicated records that the passive server has none of the mail. That stays true over a failover, until a push succeeds.
func (a *account) noteUnreplicated() error {
	lacksAll := a.Activation == 0 || a.Damage == Emptied
	if !lacksAll || a.IsOnlyOn != [2]bool{} {
		return nil
	}

	a.noteOnlyOn(a.active)
	return a.save()
}

// adoptRoster adds the mailboxes that only the peer remembers, because this host is new. It must precede the first look.
func (p *Pair) adoptRoster(ctx context.Context) error {
	found, err := p.servers.survey(ctx, peer, doveadm.SurveyRequest{WantsRoster: true})
	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.loadJobs()
	for _, l := range found.Roster {
		if p.jobs[l.User] == nil {
			p.jobs[l.User] = p.loadJob(l.User)
		}
		if j := p.jobs[l.User]; j.last.Locations[peer].Mail == "" {
			j.last.Locations[peer], j.account.Locations[peer] = l, l
			j.account.IsAdopted = j.account.IsAdopted || l.Mail != "" // only its checkpoint is lost
		}
	}
	p.hasRoster = true
	return nil
}
