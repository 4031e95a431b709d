package scheduler

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// Asking Dovecot about each mailbox would cost too much, so a round only takes their fingerprints (doveadm.Fingerprint).
// A fingerprint is a number that changes when the index files of a mailbox change. It is zero if these files are missing.

// fingerprints has the fingerprint of one mailbox on each server.
type fingerprints = replication.Fingerprints

// look takes the fingerprints of all mailboxes on both servers, and adds the state of the disks to the round.
func (p *Pair) look(ctx context.Context, all []*account, current *round) error {
	var requests [2]doveadm.SurveyRequest
	p.mu.Lock()
	requests[current.active].Loss = p.findMassLoss(current.active)
	for _, a := range all {
		for s, l := range a.last.Locations {
			l.User = a.user
			requests[s].Locations = append(requests[s].Locations, l)
		}
	}
	p.mu.Unlock()

	var seen [2][]doveadm.Fingerprint
	for _, s := range replication.BothSides {
		found, err := p.servers.survey(ctx, s, requests[s])
		if err != nil {
			return err
		}
		seen[s], current.unmounted[s] = found.Fingerprints, found.Unmounted
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range seen[peer] {
		a := all[i]
		for _, s := range replication.BothSides {
			a.seen[s] = seen[s][i]
			a.isUnmounted[s] = a.last.Locations[s].FindMount(current.unmounted[s]) != ""
			a.hadFiles[s] = a.hadFiles[s] || a.seen[s] != 0 || a.isUnmounted[s]
		}
	}

	current.lacksMostMailboxes = lacksMostMailboxes(all, current.active)
	return nil
}

// takeFingerprint looks at one mailbox on one server. It returns zero after a failure.
func (p *Pair) takeFingerprint(ctx context.Context, s side, l doveadm.Location) doveadm.Fingerprint {
	found, err := p.servers.survey(ctx, s, doveadm.SurveyRequest{Only: &l})
	if err != nil || len(found.Fingerprints) != 1 {
		return 0
	}
	return found.Fingerprints[0]
}

// checkInterval limits how long a mailbox is judged by its fingerprints alone. They do not show lost files, or that the user
// database has moved the mailbox and left the old one behind.
const checkInterval = time.Hour

func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.checkedAt) > checkInterval }
