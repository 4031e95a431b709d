// Package ledger lets tests and the demo prove that no mail is lost. It sends test mail and records
// every acknowledged message. Afterwards it compares the mailboxes with this record.
//
// Each message has a marker and random content, so that missing, changed and
// duplicate messages are found. Like a mail server, the sender retries messages that
// were not acknowledged, with another member. The package uses only SMTP and
// Maildirs, so it works with any mail server.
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

// Marker is the header field that identifies a message. It is the first field that is
// sent, so all fields above it were added on the way.
const Marker = "X-Ledger"

// Entry is one message.
type Entry struct {
	Marker   string
	Sum      [sha256.Size]byte // checksum of the content, with LF as line end
	Acked    time.Time         // time of the 250, or zero
	QueueID  string            // from the text of the 250
	Target   string            // address of the server that sent the 250
	Attempts int               // number of times that the content was sent, completely or in part
}

// Ledger records all messages of a test. It is safe for concurrent use.
type Ledger struct {
	mu      sync.Mutex
	entries map[string]*Entry
	acks    int      // number of acknowledged entries
	refused []string // permanent replies; valid messages must not get any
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

func (l *Ledger) recordRefusal(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = append(l.refused, text)
}

// Refusals returns all 5xx replies.
func (l *Ledger) Refusals() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.refused)
}

// Accepted returns the number of acknowledged messages.
func (l *Ledger) Accepted() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.acks
}

// Audit is the result of comparing the mailboxes with the ledger.
type Audit struct {
	Accepted   int      // acknowledged messages
	Delivered  int      // acknowledged messages that are in a mailbox
	Lost       []string // markers of acknowledged messages that are in no mailbox
	Damaged    []string // markers of messages with changed content
	Duplicates int      // messages that have arrived once more
	// Explained counts the duplicates of messages that were sent more than once,
	// because the reply was lost or temporary.
	Explained      int
	Unacknowledged int // messages in a mailbox that were not acknowledged
}

// Audit reads every Maildir below dirs and compares it with the ledger.
func (l *Ledger) Audit(dirs ...string) (Audit, error) {
	var a Audit
	arrived := map[string][][sha256.Size]byte{} // the checksums of the files, by marker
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
			marker, sum := Read(text)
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
				a.Damaged = append(a.Damaged, marker)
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
				a.Explained += n - 1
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

// Read returns the marker of a delivered message, and the checksum of the message
// from the marker to the end. The marker is empty if the ledger did not send the
// message.
func Read(text []byte) (marker string, sum [sha256.Size]byte) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	for line := range bytes.Lines(text) {
		if len(line) <= 1 { // end of the header
			break
		}
		if value, ok := strings.CutPrefix(string(line), Marker+": "); ok {
			return strings.TrimSpace(value), sha256.Sum256(text)
		}
		text = text[len(line):]
	}
	return "", sum
}
