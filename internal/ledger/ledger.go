// Package ledger lets tests and the demo verify that no mail is lost.
//
// A [Sender] submits test messages and records them in a [Ledger], retrying on
// another server until each one is acknowledged. [Ledger.Audit] then compares
// the mailboxes with that record. Every message has a unique marker and random
// content, so the audit can detect lost, corrupted and duplicate messages.
//
// The package relies only on SMTP and Maildir, so it works with any mail
// server.
package ledger

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// Marker is the name of the header that identifies a test message. The header's
// value, which is unique, is called the message's marker. It's sent as the
// first header, so anything above it was added in transit.
const Marker = "X-Ledger"

// Entry records one test message.
type Entry struct {
	Marker   string
	Sum      [sha256.Size]byte // checksum of the content, with LF line endings
	Acked    time.Time         // when the 250 reply arrived; zero if unacknowledged
	QueueID  string            // parsed from the 250 reply
	Target   string            // address of the server that acknowledged it
	Attempts int               // number of times the content was sent, even partially
}

// Ledger records all the messages sent during a test. It is safe for concurrent use.
type Ledger struct {
	mu         sync.Mutex
	entries    map[string]*Entry
	acks       int      // number of acknowledged entries
	rejections []string // 5xx replies, which valid messages should never get
}

// New returns an empty ledger.
func New() *Ledger { return &Ledger{entries: map[string]*Entry{}} }

func (l *Ledger) add(e *Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[e.Marker] = e
}

func (l *Ledger) countAttempt(e *Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e.Attempts++
}

func (l *Ledger) recordAck(e *Entry, target, id string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e.Acked = at
	e.Target = target
	e.QueueID = id
	l.acks++
}

func (l *Ledger) recordRejection(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rejections = append(l.rejections, text)
}

// Rejections returns all the 5xx replies received so far.
func (l *Ledger) Rejections() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.rejections)
}

// Accepted returns the number of acknowledged messages.
func (l *Ledger) Accepted() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.acks
}

// Audit is the result of comparing the mailboxes with the ledger.
type Audit struct {
	Accepted   int      // number of acknowledged messages
	Delivered  int      // acknowledged messages found in a mailbox
	Lost       []string // markers of acknowledged messages not found in any mailbox
	Corrupted  []string // markers of messages whose content was altered
	Duplicates int      // extra copies beyond the first of each message
	// Explained is how many of the Duplicates may not be the server's fault,
	// because we sent the message again after a lost reply or a temporary
	// failure. Each retry explains at most one.
	Explained      int
	Unacknowledged int // messages that were delivered but never acknowledged
}

// Audit reads all the Maildirs under dirs and compares their messages with the ledger.
func (l *Ledger) Audit(dirs ...string) (Audit, error) {
	var a Audit
	arrived := map[string][][sha256.Size]byte{} // checksums of the delivered copies, by marker
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			folder := filepath.Base(filepath.Dir(path))
			isInMaildir := folder == "new" || folder == "cur"
			if err != nil || !d.Type().IsRegular() || !isInMaildir {
				return err
			}

			text, err := os.ReadFile(path)
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			marker, sum := Fingerprint(text)
			arrived[marker] = append(arrived[marker], sum)
			return err
		})
		if err != nil {
			return a, fmt.Errorf("audit %s: %w", dir, err)
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for marker, e := range l.entries {
		for _, sum := range arrived[marker] {
			if sum != e.Sum {
				a.Corrupted = append(a.Corrupted, marker)
			}
		}

		n := len(arrived[marker])
		switch {
		case e.Acked.IsZero():
			if n > 0 {
				a.Unacknowledged++
			}
		case n == 0:
			a.Lost = append(a.Lost, marker)
		default:
			a.Delivered++
		}

		if n > 1 {
			a.Duplicates += n - 1
			if e.Attempts > 1 {
				a.Explained += min(n, e.Attempts) - 1
			}
		}
	}

	a.Accepted = a.Delivered + len(a.Lost)
	return a, nil
}

// Entries returns copies of all entries, sorted by marker.
func (l *Ledger) Entries() (list []Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, marker := range slices.Sorted(maps.Keys(l.entries)) {
		list = append(list, *l.entries[marker])
	}
	return list
}

// Fingerprint returns a delivered message's marker and checksum. The checksum
// covers everything from the Marker header onward, ignoring headers added in
// transit. marker is empty if text isn't a test message.
func Fingerprint(text []byte) (marker string, sum [sha256.Size]byte) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	for line := range bytes.Lines(text) {
		if len(line) <= 1 { // end of the headers
			break
		}
		if value, ok := strings.CutPrefix(string(line), Marker+": "); ok {
			return strings.TrimSpace(value), sha256.Sum256(text)
		}
		text = text[len(line):]
	}
	return "", sum
}
