package raftlog

import (
	"errors"
	"math"
	"os"

	"mailraft/internal/platform"
)

// Entries have the addresses and subjects of mail. When bbolt deletes or moves an entry, it only marks the old page
// as free, and a small site may not need that page again for months. This file removes such pages from the file.

// ErrBusy means that the log was written while EraseDeleted read it.
var ErrBusy = errors.New("the raft log was modified concurrently")

// EraseDeleted replaces the free pages of the file by holes. Reading a large log takes too long to let appends
// wait for it. So EraseDeleted reads without a lock, and returns ErrBusy if bbolt has committed a transaction meanwhile.
func (s *Store) EraseDeleted() error {
	f, err := os.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	const anyLength = math.MaxInt64 // the file may be growing

	s.erasing.Lock() // a meta page that is being written would look damaged
	read, err := openPages(f, anyLength)
	s.erasing.Unlock()
	if err != nil {
		return err
	}
	// The check marks the pages in use. Its error counts only if no transaction has changed the pages meanwhile.
	checkErr := read.check(func(_, _, _ []byte) error { return nil })

	s.erasing.Lock()
	defer s.erasing.Unlock()
	present, err := openPages(f, anyLength)
	if err == nil && present.txid != read.txid {
		return ErrBusy
	}
	if err = errors.Join(checkErr, err); err != nil {
		return err
	}
	return read.eraseUnvisited(f)
}

// eraseUnvisited makes one hole for each run of pages that check has not visited.
func (p *pages) eraseUnvisited(f *os.File) (err error) {
	start := uint64(2) // of the run; 0 and 1 are the meta pages
	for id := start; id <= p.end && err == nil; id++ {
		if id < p.end && !p.wasVisited(id) {
			continue
		}
		if id > start {
			err = platform.EraseRange(f, int64(start*p.size), int64((id-start)*p.size))
		}
		start = id + 1
	}
	return err
}
