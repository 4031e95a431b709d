package datadir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"mailraft/internal/mail"
)

// InFlight is a file that records which messages are being delivered. If the process crashes, the
// next one reports them before it delivers anything. So a message that crashes every
// member that delivers it is set aside soon. See package queue, poison.go.
//
// The file is not synced, because it must survive the process, but not the machine.
// It has records of recordSize bytes: a message ID, and how many faults the message
// has if the process crashes now. Free records are zero. The first record is for the
// suspect that was started last; see package deliver, blocked.go.
type InFlight struct {
	f    *os.File
	last []mail.AttemptResult // about the messages that the last process was delivering when it crashed
	fail func(error)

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
		return nil, fmt.Errorf("open file of deliveries in flight: %w", err)
	}
	i := &InFlight{f: f, fail: fail, ids: make([]mail.ID, 1)}
	if crashed {
		i.last, err = readReports(f)
	} else {
		err = f.Truncate(0)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("read file of deliveries in flight: %w", err)
	}
	return i, nil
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
			reports = append(reports, mail.AttemptResult{ID: id, Fault: &mail.Fault{Count: faults, Text: "the member crashed while it delivered this message"}})
		}
	}
	return reports, err
}

// Track implements deliver.Config.Track. If the file cannot be written, the message is
// delivered all the same.
func (i *InFlight) Track(id mail.ID, faults int) (done func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	n := 0
	if faults == 1 { // it is not a suspect
		n = len(i.ids)
		if free := slices.Index(i.ids[1:], mail.ID{}); free >= 0 {
			n = 1 + free
		} else {
			i.ids = append(i.ids, id)
		}
	}
	i.write(n, id, faults)
	return func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		if i.ids[n] == id { // otherwise another suspect was started
			i.write(n, mail.ID{}, 0)
		}
	}
}

func (i *InFlight) write(n int, id mail.ID, faults int) {
	i.ids[n] = id
	if _, err := i.f.WriteAt(append(id[:], byte(faults)), int64(n*recordSize)); err != nil && !errors.Is(err, os.ErrClosed) {
		i.fail(err)
	}
}

// Crashed returns a report for each message that the last process was delivering when it
// crashed.
func (i *InFlight) Crashed() []mail.AttemptResult { return i.last }

// Forget removes these messages from the file, after they were reported.
func (i *InFlight) Forget() error { return i.f.Truncate(0) }

// Close clears the file, because a process that stops has not crashed, even if a
// delivery hangs.
func (i *InFlight) Close() error { return errors.Join(i.f.Truncate(0), i.f.Close()) }
