package scheduler

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// Querying Dovecot about every mailbox in every round would be too expensive,
// so rounds detect changes using fingerprints instead (see
// doveadm.Fingerprint). A fingerprint is a hash that changes when a mailbox's
// index files do. It's zero if those files are missing.

// fingerprints holds one mailbox's fingerprint on each server.
type fingerprints = replication.Fingerprints

// surveyMailboxes refreshes the fingerprints of all mailboxes on both servers,
// and records any signs of a missing disk in current.
func (p *Pair) surveyMailboxes(ctx context.Context, all []*account, current *round) error {
	// Ask each server about the directories that jobs have found there. The
	// request also tells the active server if it has lost most of its
	// mailboxes, so that its watchdog can report that (see mounts.go).
	var requests [2]doveadm.SurveyRequest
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
	for _, s := range replication.BothSides {
		survey, err := p.servers.survey(ctx, s, requests[s])
		if err != nil {
			return err
		}
		seen[s], current.unmounted[s] = survey.Fingerprints, survey.Unmounted
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	// Each server returns one fingerprint per mailbox, in the order of all. A
	// zero fingerprint on an unmounted disk doesn't mean that the files are
	// gone.
	for i := range seen[peer] {
		a := all[i]
		for _, s := range replication.BothSides {
			a.fingerprints[s] = seen[s][i]
			a.isUnmounted[s] = a.checkpoint.Locations[s].FindMount(current.unmounted[s]) != ""
			a.hadFiles[s] = a.hadFiles[s] || a.fingerprints[s] != 0 || a.isUnmounted[s]
		}
	}

	current.mostMailboxesMissing = mostMailboxesMissing(all, current.active)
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

func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.checkedAt) > checkInterval }
