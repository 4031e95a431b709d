package pair

import (
	"context"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/mailbox"
)

// Asking Dovecot about each mailbox would cost too much, so a round only takes their fingerprints (doveadm.Fingerprint).
// A fingerprint is a number that changes when the index files of a mailbox change. It is zero if these files are missing.

// fingerprints has the fingerprint of one mailbox on each server.
type fingerprints [2]doveadm.Fingerprint

func (f fingerprints) isKnown() bool { return f[local] != 0 && f[peer] != 0 }

// look takes the fingerprints of all mailboxes on both servers, and adds the missing disks to the round.
func (p *Pair) look(ctx context.Context, jobs []*job, current *round) error {
	var requests [2]doveadm.SurveyRequest
	p.mu.Lock()
	requests[current.active].Loss = p.findMassLoss(current.active)
	for _, j := range jobs {
		for s, l := range j.last.Locations {
			l.User = j.account.user
			requests[s].Locations = append(requests[s].Locations, l)
		}
	}
	p.mu.Unlock()

	var seen [2][]doveadm.Fingerprint
	for _, s := range bothSides {
		found, err := p.servers.survey(ctx, s, requests[s])
		if err != nil {
			return err
		}
		seen[s], current.unmounted[s] = found.Fingerprints, found.Unmounted
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range seen[peer] {
		j := jobs[i]
		for _, s := range bothSides {
			j.seen[s] = seen[s][i]
			j.isUnmounted[s] = j.last.Locations[s].FindMount(current.unmounted[s]) != ""
			j.hadFiles[s] = j.hadFiles[s] || j.seen[s] != 0 || j.isUnmounted[s]
		}
	}
	return nil
}

// checkInterval limits how long a mailbox is judged by its fingerprints alone. They do not show lost files, or that the user
// database has moved the mailbox and left the old one behind.
const checkInterval = time.Hour

func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.checkedAt) > checkInterval }

// findPath asks a server for a directory of a user's INBOX.
func (p *Pair) findPath(ctx context.Context, s side, user string, kind mailbox.PathKind) (string, error) {
	return mailbox.Client{Server: p.reach(s), User: user}.FindPath(ctx, kind, "INBOX")
}

// locate asks both servers where they keep the mailbox.
func (a *account) locate(ctx context.Context) error {
	for _, s := range bothSides {
		// A path is empty if the index is in memory. The next command reports other errors.
		found := doveadm.Location{Home: a.Locations[s].Home}
		found.Index, _ = a.pair.findPath(ctx, s, a.user, mailbox.IndexPath)
		found.Mail, _ = a.pair.findPath(ctx, s, a.user, mailbox.MailPath)
		if found.Mail == "" { // a failure must not erase the path by which a move is noticed
			found.Mail = a.Locations[s].Mail
		} else if s == a.active {
			a.noteLocation(found.Mail)
		}

		// Dovecot knows nothing about a removed user, so the checkpoint must have the directories and their owner in advance.
		if found != a.Locations[s] || a.Storage[s].Owner == "" {
			files, err := a.on(s).FindStorage(ctx)
			if err != nil {
				return err
			}
			a.Storage[s], found.Home = files, files.Home
		}
		a.Locations[s] = found
	}
	a.checkedAt = a.began
	return a.checkMounts(ctx) // new mail directories may be on another disk than the home
}

// noteLocation records that the active server has just led the name to a path.
func (a *account) noteLocation(path string) {
	if old := a.Locations[a.active].Mail; old != "" && old != path {
		a.MovedAt = time.Now()
		a.Through = findEarlier(a.Through, a.verifiedAt) // since then, the fingerprints may have watched the wrong mailbox
	}
	a.verifiedAt = a.began
}
