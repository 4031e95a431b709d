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

// InFlight is a file that records which messages are being delivered. It protects the boundary from a message
// that crashes every member that delivers it. After a crash, the next process reports a fault for each message in
// the file before it delivers anything. A message with a fault is a suspect, and is set aside after further
// faults. See fsm/queue/poison.go.
//
// The file is not synced, because it must survive the process, but not the machine.
// It has records of recordSize bytes: a message ID, and how many faults the message
// has if the process crashes now. Free records are zero. The first record is for the
// suspect that was started last; see package deliver, blocked.go.
type InFlight struct {
	f    *os.File
	last []mail.AttemptResult // about the messages that the last process was delivering when it crashed
	fail func(error)

	// See restarts.go.
	isLoop        atomic.Bool
	endsEarly     atomic.Bool
	shortRunsPath string

	mu  sync.Mutex
	ids []mail.ID // in the records
}

const (
	inFlightName = "in-flight"
	recordSize   = len(mail.ID{}) + 1
)

// OpenInFlight opens the file in a data directory. It calls fail when a record cannot be
// written. crashed says whether the last process has crashed. If
// it was stopped or killed instead, no message is the reason, and the file is cleared.
func OpenInFlight(dir string, crashed bool, fail func(error)) (*InFlight, error) {
	f, err := os.OpenFile(filepath.Join(dir, inFlightName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open in-flight deliveries file: %w", err)
	}
	fl := &InFlight{f: f, fail: fail, ids: make([]mail.ID, 1), shortRunsPath: filepath.Join(dir, shortRunsName)}
	interrupted, err := readReports(f)
	if crashed {
		fl.last = interrupted
	} else {
		err = f.Truncate(0)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("read in-flight deliveries file: %w", err)
	}
	fl.watchRestarts(filepath.Join(dir, interruptedName), interrupted)
	return fl, nil
}

// readReports returns a report for each message in the file of a crashed process.
func readReports(file io.Reader) (reports []mail.AttemptResult, err error) {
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

// Track records that a delivery begins, and returns the function to call at its end. It implements
// deliver.Config.Track. If the file cannot be written, the message is delivered all the same.
//
// faults is the number of faults that the message has if the process crashes now. So it is 1 for a normal message,
// which gets a free record, and more for a suspect. All suspects share the first record, so that a crash is blamed
// only on the suspect that was started last.
func (fl *InFlight) Track(id mail.ID, faults int) (done func()) {
	fl.mu.Lock()
	defer fl.mu.Unlock()

	n := 0           // number of the record; the first record is for a suspect
	if faults == 1 { // a crash would be the first fault, so the message is no suspect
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
		if fl.ids[n] == id { // otherwise another suspect was started
			fl.write(n, mail.ID{}, 0)
		}
	}
}

func (fl *InFlight) write(n int, id mail.ID, faults int) {
	fl.ids[n] = id
	_, err := fl.f.WriteAt(append(id[:], byte(faults)), int64(n*recordSize))
	if err != nil && !errors.Is(err, os.ErrClosed) {
		fl.fail(err)
	}
}

// Crashed returns a report for each message that the last process was delivering when it
// crashed.
func (fl *InFlight) Crashed() []mail.AttemptResult { return fl.last }

// Forget removes the messages of the crashed process from the file, after they were reported.
func (fl *InFlight) Forget() error { return fl.f.Truncate(0) }

// Close clears the file, because a process that stops has not crashed, even if a
// delivery hangs.
func (fl *InFlight) Close() error {
	_ = os.Remove(fl.shortRunsPath) // it is missing after steadyTime
	return errors.Join(fl.f.Truncate(0), fl.f.Close())
}
