package dovecot

import (
	"context"
	"fmt"
	"hash/fnv"
	"os"
	"regexp"
	"strings"
	"time"
)

// Asking Dovecot about each mailbox would cost too much, so a round only looks at files. Dovecot records each change of
// INBOX in the index log of that folder, and each change of another folder in the log of the folder list. It does so before
// it confirms a delivery, and its own IMAP NOTIFY watches the same two files. Unlike events, files cannot be missed
// while the service is down.
//
// There is one exception: a delivery to a Maildir folder that another process has locked is not recorded until the folder is
// read. So our script touches the marker (marker.go) before each delivery, and the fingerprint keeps changing while that
// delivery may still be storing its message.

// A delivery takes less than usualDelivery, unless the disk hangs. The members give up after longestDelivery.
const usualDelivery, longestDelivery = 10 * time.Second, 10 * time.Minute

// Location says where a server keeps a mailbox.
type Location struct {
	Index string // the directory with the index of INBOX; empty if it is unknown
	Mail  string // the directory with the messages of INBOX, which may be on another disk
	Home  string // the directory with the marker
}

// Fingerprint changes whenever Dovecot changes a mailbox, and sometimes when it only reads. Zero means that the index files
// are missing, so the service must ask Dovecot.
type Fingerprint uint64

// fingerprints has the fingerprint of one mailbox on each server.
type fingerprints [2]Fingerprint

func (f fingerprints) isKnown() bool { return f[local] != 0 && f[peer] != 0 }

// inboxSuffix is what follows the directory of the folder list in the path of INBOX, for each format.
var inboxSuffix = regexp.MustCompile(`^/(mailboxes/INBOX.*|\.?INBOX)$`)

// findListDir returns the directory with the index of the folder list.
func (l Location) findListDir() string {
	for _, part := range []string{"/mailboxes/", "/"} {
		if i := strings.LastIndex(l.Index, part); i >= 0 && inboxSuffix.MatchString(l.Index[i:]) {
			return l.Index[:i]
		}
	}
	return l.Index
}

func (l Location) takeFingerprint() Fingerprint {
	list, err := os.Stat(l.findListDir() + "/dovecot.list.index.log")
	if err == nil && l.Mail != l.Index {
		_, err = os.Stat(l.Mail)
	}
	if err != nil || l.Index == "" {
		return 0
	}
	hash := fnv.New64a()
	fmt.Fprintln(hash, list.Size(), list.ModTime().UnixNano())
	if inbox, err := os.Stat(l.Index + "/dovecot.index.log"); err == nil {
		fmt.Fprintln(hash, inbox.Size(), inbox.ModTime().UnixNano())
	}
	if marker, err := os.Lstat(l.Home + "/mailraft-used"); err == nil {
		age := time.Since(marker.ModTime()).Abs()
		fmt.Fprintln(hash, marker.ModTime().UnixNano(), min(age, usualDelivery), age > longestDelivery)
	}
	return Fingerprint(hash.Sum64())
}

func takeFingerprints(locations []Location) []Fingerprint {
	all := make([]Fingerprint, len(locations))
	for i, l := range locations {
		all[i] = l.takeFingerprint()
	}
	return all
}

// look takes the fingerprints of all mailboxes on both servers.
func (p *Pair) look(ctx context.Context, jobs []*job) error {
	var locations [2][]Location
	p.mu.Lock()
	for _, j := range jobs {
		for s, l := range j.last.Locations {
			locations[s] = append(locations[s], l)
		}
	}
	p.mu.Unlock()
	ours := takeFingerprints(locations[local])
	theirs, err := p.agent.Load().takeFingerprints(ctx, locations[peer])
	for i := range theirs {
		jobs[i].seen = fingerprints{local: ours[i], peer: theirs[i]}
	}
	return err
}

// checkInterval limits how long a mailbox is judged by its fingerprints alone. They do not show lost files, or that the user
// database has moved the mailbox and left the old one behind.
const checkInterval = time.Hour

func (a *account) isCheckDue(now time.Time) bool { return now.Sub(a.checkedAt) > checkInterval }

// locate asks both servers where they keep the mailbox.
func (a *account) locate(ctx context.Context) error {
	for _, s := range bothSides {
		findPath := func(kind string) string { // empty if the index is in memory; the next command reports other errors
			path, _ := a.execute(ctx, s, Command{Name: "mailbox path", Args: []string{"-t", kind, "INBOX"}, IsFrequent: true})
			return strings.TrimSpace(string(path))
		}
		found := Location{Index: findPath("index"), Mail: findPath("mailbox"), Home: a.Locations[s].Home}
		if found != a.Locations[s] {
			home, err := a.pair.execute(ctx, s, Command{Args: []string{"user", "-f", "home", "--", a.user}})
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
