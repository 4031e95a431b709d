package datadir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"mailraft/internal/mail"
)

// InFlight records the deliveries in progress in a file, so that a poison
// message (one whose delivery crashes the process) can't bring down one member
// after another.
//
// After a crash, the next process blames every message in the file, by
// reporting a "fault" for it to the cluster before delivering anything. A
// message with one fault is a "suspect". Suspects are retried one at a time, so
// that another crash identifies the culprit, and a second fault suspends the
// message. See fsm/queue/poison.go and deliver/blocked.go.
//
// The file is an array of fixed-size records, each holding a message ID and one
// byte for the fault count to report if the process crashes. Free records are
// zeroed. Record 0 is reserved for the most recently started suspect. Writes
// aren't synced, because they only have to survive a process crash, not a power
// failure.
type InFlight struct {
	f             *os.File
	pendingFaults []mail.AttemptResult // set at startup; see PendingFaults
	onWriteError  func(error)

	// These are set by watchRestarts. The file at shortRunsPath counts the
	// consecutive short runs.
	inRestartLoop atomic.Bool
	flapping      atomic.Bool
	shortRunsPath string

	mu  sync.Mutex
	ids []mail.ID // message ID in each record
}

const (
	inFlightName = "in-flight"
	recordSize   = len(mail.ID{}) + 1
)

// OpenInFlight opens or creates the in-flight file in the data directory dir.
// crashed indicates whether the previous process left a crash report (see
// [OpenCrashReport]). If it was stopped or killed instead, the file is cleared
// and read errors are ignored. Its messages are then only blamed if the member
// keeps getting killed while delivering them (a restart loop). Write errors are
// passed to fail.
func OpenInFlight(dir string, crashed bool, fail func(error)) (*InFlight, error) {
	f, err := os.OpenFile(filepath.Join(dir, inFlightName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open in-flight deliveries file: %w", err)
	}
	fl := &InFlight{f: f, onWriteError: fail, ids: make([]mail.ID, 1), shortRunsPath: filepath.Join(dir, shortRunsName)}
	interrupted, err := readFaults(f)
	if crashed {
		fl.pendingFaults = interrupted
	} else {
		err = f.Truncate(0)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("read in-flight deliveries file: %w", err)
	}
	// Count each message's interrupted deliveries, in a separate file.
	fl.watchRestarts(filepath.Join(dir, interruptedName), interrupted)
	return fl, nil
}

// readFaults parses an in-flight file and returns a fault report for each
// message in it.
func readFaults(file io.Reader) (reports []mail.AttemptResult, err error) {
	b, err := io.ReadAll(file)
	for record := range slices.Chunk(b, recordSize) {
		if len(record) < recordSize {
			break
		}
		id, faults := mail.ID(record[:recordSize-1]), int(record[recordSize-1])
		if !id.IsZero() {
			fault := &mail.Fault{Count: faults, Text: "the member crashed while delivering this message"}
			reports = append(reports, mail.AttemptResult{ID: id, Fault: fault})
		}
	}
	return reports, err
}

// Track records the start of a delivery and returns a function to call when it
// finishes. It implements deliver.Config.TrackCrashes and is safe for
// concurrent use. A write error doesn't prevent the delivery.
//
// faults is the count that the message will have if the process crashes now: 1
// for a normal message, or more for a suspect. Suspects share a single record,
// so only the most recently started one is blamed for a crash.
func (fl *InFlight) Track(id mail.ID, faults int) (done func()) {
	fl.mu.Lock()
	defer fl.mu.Unlock()

	// Suspects use record 0. Any other message gets a free record of its own.
	n := 0
	if faults == 1 {
		n = len(fl.ids)
		if free := slices.Index(fl.ids[1:], mail.ID{}); free >= 0 {
			n = 1 + free
		} else {
			fl.ids = append(fl.ids, id)
		}
	}

	fl.write(n, id, faults)
	return func() {
		fl.mu.Lock()
		defer fl.mu.Unlock()
		if fl.ids[n] == id { // another suspect may have taken the record
			fl.write(n, mail.ID{}, 0)
		}
	}
}

// write stores record n in memory and on disk. fl.mu must be held.
func (fl *InFlight) write(n int, id mail.ID, faults int) {
	fl.ids[n] = id
	_, err := fl.f.WriteAt(append(id[:], byte(faults)), int64(n*recordSize))
	// A hanging delivery may finish after Close.
	if err != nil && !errors.Is(err, os.ErrClosed) {
		fl.onWriteError(err)
	}
}

// PendingFaults returns a fault report for each message that was being
// delivered when the previous process crashed, or that is suspected of causing
// a restart loop.
func (fl *InFlight) PendingFaults() []mail.AttemptResult { return fl.pendingFaults }

// Clear empties the file. Call it after reporting the faults from
// [InFlight.PendingFaults], and before starting any deliveries.
func (fl *InFlight) Clear() error { return fl.f.Truncate(0) }

// Close records a clean shutdown and closes the file. It clears all records, so
// a delivery that's still hanging won't be blamed for anything.
func (fl *InFlight) Close() error {
	_ = os.Remove(fl.shortRunsPath) // reset the count of unclean exits; already gone if we ran for stableUptime
	return errors.Join(fl.f.Truncate(0), fl.f.Close())
}
