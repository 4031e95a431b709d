package scheduler

import (
	"context"
	"maps"
	"slices"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// Dovecot rejects commands for a disabled account, so we can't sync its mailbox
// to a new server. A site that replaced both servers, one after the other,
// would silently lose such mailboxes. To prevent that, each report lists the
// mailboxes that exist on only one server, and an administrator has to confirm
// before that server is removed.

// listUnreplicated returns, for each side, the mailboxes that exist only there.
// p.mu must be held.
func (p *Pair) listUnreplicated() (users [2][]string) {
	for _, user := range slices.Sorted(maps.Keys(p.accounts)) {
		for _, s := range replication.BothSides {
			if p.accounts[user].isOnlyOn(s, p.usesFingerprints) {
				users[s] = append(users[s], user)
			}
		}
	}
	return users
}

// isOnlyOn reports whether side s has the only copy of the mailbox, so that
// removing that server would lose mail. Empty mailboxes and those of removed
// users don't count.
//
// There are two sources of evidence. The survey gives a nonzero fingerprint for
// each side where it found the files. Jobs set IsOnlyCopy if they've never
// completed a sync, or the other side has since lost everything.
func (a *account) isOnlyOn(s side, isSurveyed bool) bool {
	// If a disk isn't mounted, assume that the files are on it.
	isEmpty := a.checkpoint.Copies[s].IsRecorded && a.checkpoint.Copies[s].Messages == 0
	hasFiles := a.fingerprints[s] != 0 || a.isUnmounted[s]
	mayHaveNoMailbox := a.isUnlisted && (isSurveyed || a.checkpoint.PushActivation == 0)

	switch {
	case isEmpty || a.checkpoint.IsRemoved:
		return false
	case hasFiles && a.fingerprints[s.Other()] == 0:
		return true
	case a.isDisabled() && (isSurveyed && a.wasLocated() || mayHaveNoMailbox):
		// Jobs always fail for a disabled account, so they may set IsOnlyCopy
		// even if it has no mail. Ignore it if the survey knew where to look
		// (wasLocated), or if the account is unlisted and so may never have had
		// a mailbox, as with a system user.
		return false
	}
	return a.checkpoint.Copies[s].IsOnlyCopy
}

// adoptRoster adds an account for each mailbox in the peer's roster, the list
// of users and locations that the peer saved at its last survey. A newly
// installed driver has no other way to learn about disabled accounts. It must
// be called before our first survey, which overwrites the roster.
func (p *Pair) adoptRoster(ctx context.Context) error {
	survey, err := p.servers.survey(ctx, peer, doveadm.SurveyRequest{WantsRoster: true})
	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.loadAccounts()
	for _, l := range survey.Roster {
		if p.accounts[l.User] == nil {
			p.accounts[l.User] = p.openAccount(l.User)
		}
		// The next job receives this as Request.PeerLocation, and saves it in
		// the checkpoint on disk.
		if a := p.accounts[l.User]; a.checkpoint.Locations[peer].Mail == "" {
			a.checkpoint.Locations[peer] = l
		}
	}
	p.hasAdoptedRoster = true
	return nil
}
