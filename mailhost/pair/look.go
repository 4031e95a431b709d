package pair

import (
	"context"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
)

// Asking Dovecot about each mailbox would cost too much, so a round only takes their fingerprints (doveadm.Fingerprint).

// fingerprints has the fingerprint of one mailbox on each server.
type fingerprints [2]doveadm.Fingerprint

func (f fingerprints) isKnown() bool { return f[local] != 0 && f[peer] != 0 }

// look takes the fingerprints of all mailboxes on both servers.
func (p *Pair) look(ctx context.Context, jobs []*job) error {
	var locations [2][]doveadm.Location
	p.mu.Lock()
	for _, j := range jobs {
		for s, l := range j.last.Locations {
			locations[s] = append(locations[s], l)
		}
	}
	p.mu.Unlock()

	var seen [2][]doveadm.Fingerprint
	for _, s := range bothSides {
		var err error
		if seen[s], err = p.servers.takeFingerprints(ctx, s, locations[s]); err != nil {
			return err
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range seen[peer] {
		j := jobs[i]
		for _, s := range bothSides {
			j.seen[s] = seen[s][i]
			j.hadFiles[s] = j.hadFiles[s] || j.seen[s] != 0
		}
	}
	return nil
}

// checkInterval limits how long a mailbox is judged by its fingerprints alone. They do not show lost files, or that the user
// database has moved the mailbox and left the old one behind.
const checkInterval = time.Hour

func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.checkedAt) > checkInterval }

// locate asks both servers where they keep the mailbox.
func (a *account) locate(ctx context.Context) error {
	for _, s := range bothSides {
		findPath := func(kind string) string { // empty if the index is in memory; the next command reports other errors
			path, _ := a.execute(ctx, s, doveadm.Command{Name: "mailbox path", Args: []string{"-t", kind, "INBOX"}, IsFrequent: true})
			return strings.TrimSpace(string(path))
		}
		found := doveadm.Location{Index: findPath("index"), Mail: findPath("mailbox"), Home: a.Locations[s].Home}
		if found != a.Locations[s] {
			home, err := a.pair.servers.execute(ctx, s, doveadm.Command{Args: []string{"user", "-f", "home", "--", a.user}})
			if err != nil {
				return err
			}
			found.Home = strings.TrimSpace(string(home))
		}
		a.Locations[s] = found
	}
	a.checkedAt = a.began
	return nil
}
