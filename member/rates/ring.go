package rates

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// minutesKept is the number of minutes in a ring.
const minutesKept = api.RatesMinutesMax

// extension is the end of the name of each file. The beginning is the ID of the member.
const extension = ".minutes"

// record has the mail of one member in one minute.
type record struct {
	Minute              uint32 // minutes since 1970; 0: there is no record
	Accepted, Rejected  uint32 // messages
	Delivered, Deferred uint32 // recipients
	Queue               int32  // active messages of the boundary at the end of the minute; -1: unknown
}

// recordSize is the size of an encoded record: its fields and a checksum.
const recordSize = 7 * 4

func minuteOf(t mail.Time) uint32 { return uint32(t.Std().Unix() / 60) }

// encode appends the record to b. Each member can read the records of the others, so the format must not
// change.
func (r record) encode(b []byte) []byte {
	begin := len(b)
	for _, n := range []uint32{r.Minute, r.Accepted, r.Rejected, r.Delivered, r.Deferred, uint32(r.Queue)} {
		b = binary.LittleEndian.AppendUint32(b, n)
	}
	return binary.LittleEndian.AppendUint32(b, crc32.ChecksumIEEE(b[begin:]))
}

// decodeRecord returns false if there is no record in b, or a damaged one.
func decodeRecord(b []byte) (r record, ok bool) {
	field := func(i int) uint32 { return binary.LittleEndian.Uint32(b[4*i:]) }
	r = record{Minute: field(0), Accepted: field(1), Rejected: field(2), Delivered: field(3), Deferred: field(4), Queue: int32(field(5))}
	return r, r.Minute != 0 && field(6) == crc32.ChecksumIEEE(b[:recordSize-4])
}

// ring has the last minutes of one member. The record of a minute is at its number modulo minutesKept,
// in memory and in the file.
type ring struct {
	file    *os.File // nil if the ring is only in memory
	records [minutesKept]record
	newest  uint32 // minute of the newest record
}

// openRing reads a file, or creates it. Damaged records are left out. If the file cannot be used, it is
// created again; if that fails too, openRing returns an error and a ring that is only in memory.
func openRing(path string) (*ring, error) {
	r := &ring{}
	err := r.open(path)
	if err == nil {
		return r, nil
	}
	r = &ring{}
	if os.RemoveAll(path) == nil && r.open(path) == nil {
		return r, nil
	}
	return &ring{}, err
}

func (r *ring) open(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	b := make([]byte, minutesKept*recordSize)
	info, err := f.Stat()
	switch {
	case err != nil:
	case info.Size() == int64(len(b)):
		_, err = f.ReadAt(b, 0)
	default: // it is new or damaged; reserve all its disk space
		_, err = f.WriteAt(b, 0)
		err = errors.Join(err, f.Truncate(int64(len(b))))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("read %s: %w", path, err), f.Close())
	}
	r.file = f
	for i := range r.records {
		if x, ok := decodeRecord(b[i*recordSize:][:recordSize]); ok && x.Minute%minutesKept == uint32(i) {
			r.records[i], r.newest = x, max(r.newest, x.Minute)
		}
	}
	return nil
}

// find returns the record of a minute.
func (r *ring) find(minute uint32) (record, bool) {
	x := r.records[minute%minutesKept]
	return x, x.Minute == minute
}

// put stores a record. If the file cannot be written, put returns an error, and the ring stays in
// memory from then on.
func (r *ring) put(x record) error {
	i := x.Minute % minutesKept
	r.records[i], r.newest = x, max(r.newest, x.Minute)
	if r.file == nil {
		return nil
	}
	_, err := r.file.WriteAt(x.encode(nil), int64(i)*recordSize)
	if err != nil {
		r.close()
	}
	return err
}

// close closes the file. Its content is not important enough to report an error.
func (r *ring) close() {
	if r.file != nil {
		_ = r.file.Close()
		r.file = nil
	}
}

func (r *ring) remove() error {
	if r.file == nil {
		return nil
	}
	path := r.file.Name()
	r.close()
	return os.Remove(path)
}
