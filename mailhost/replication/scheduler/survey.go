package scheduler

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// fingerprints holds one mailbox's fingerprint on each server. Rounds use them
// to detect changes, because querying Dovecot about every mailbox would be too
// expensive.
type fingerprints = replication.Fingerprints

// surveyMailboxes refreshes the fingerprints of all mailboxes on both servers.
// It also records the signs of a missing disk in current, which makes that
// round's jobs more cautious: each server's unmounted mount points, and whether
// most mailboxes seem to be gone from the active server. It detects a login
// storm too.
func (p *Pair) surveyMailboxes(ctx context.Context, all []*account, current *round) error {
	// A location is empty until a job has looked it up. We send empty ones too, so
	// both lists are in the order of all.
	//
	// Loss is only set once earlier surveys and jobs have confirmed that the
	// active server lost most of its mailboxes. That takes more evidence than
	// mostMailboxesMissing, because the server's watchdog reports the loss to
	// the cluster, which can cause a failover (see mounts.go).
	requests := [2]doveadm.SurveyRequest{{MayShare: p.MayShare}, {MayShare: p.MayShare}}
	p.mu.Lock()
	requests[current.active].Loss = p.detectMassLoss(current.active)
	for _, a := range all {
		for s, l := range a.checkpoint.Locations {
			l.User = a.user
			requests[s].Locations = append(requests[s].Locations, l)
		}
	}
	p.mu.Unlock()

	var seen [2][]doveadm.Fingerprint
	var waitingLogins [2]int
	for _, s := range replication.BothSides {
		survey, err := p.servers.survey(ctx, s, requests[s])
		if err != nil {
			return err
		}
		seen[s], current.unmounted[s] = survey.Fingerprints, survey.Unmounted
		waitingLogins[s] = survey.WaitingLogins
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	// Each server returns one fingerprint per location, so both lists are as
	// long as all. Until the next successful job, hadFiles remembers that the
	// files existed, so that hasVanished can notice their loss. An unmounted
	// disk gives a zero fingerprint, but may still hold the files.
	arrived := 0
	for i := range seen[peer] {
		a := all[i]
		wasUnchanged := a.matchesCheckpoint()
		if a.fingerprints[current.active] != seen[current.active][i] {
			a.changedAt = current.began
		}
		for _, s := range replication.BothSides {
			a.fingerprints[s] = seen[s][i]
			a.isUnmounted[s] = a.checkpoint.Locations[s].FindContainingMount(current.unmounted[s]) != ""
			a.hadFiles[s] = a.hadFiles[s] || a.fingerprints[s] != 0 || a.isUnmounted[s]
		}
		if wasUnchanged && !a.matchesCheckpoint() && a.awaitsFirstJob(*current) {
			arrived++
		}
	}

	current.mostMailboxesMissing = mostMailboxesMissing(all, current.active)
	current.isLoginStorm = p.detectLoginStorm(waitingLogins[current.active], arrived, *current)
	return nil
}

// takeFingerprint returns the fingerprint of one mailbox on one server, or zero
// on error.
func (p *Pair) takeFingerprint(ctx context.Context, s side, l doveadm.Location) doveadm.Fingerprint {
	survey, err := p.servers.survey(ctx, s, doveadm.SurveyRequest{Only: &l})
	if err != nil || len(survey.Fingerprints) != 1 {
		return 0
	}
	return survey.Fingerprints[0]
}

// checkInterval is how often a mailbox gets a job even if its fingerprints
// haven't changed. Fingerprints can't reveal lost message files, or a user
// database change that points the name at a new location and leaves the old
// files behind.
const checkInterval = time.Hour

// isCheckDue reports whether checkInterval has passed since a job last looked
// up the mailbox's directories.
func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.locatedAt) > checkInterval }
