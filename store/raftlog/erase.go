package raftlog

import (
	"errors"
	"math"
	"os"

	"mailraft/internal/platform"
)

// Log entries contain personal data, such as addresses and subjects. When bbolt
// deletes or moves an entry, it only marks the old page as free, and a small
// site may not reuse that page for months. This file erases those pages.

// ErrBusy is returned by EraseDeleted if the log was modified during its scan.
// The caller can retry.
var ErrBusy = errors.New("the raft log was modified concurrently")

// EraseDeleted erases deleted entries from the disk by punching holes over the
// database's free pages. To find those pages, it walks the whole database. That
// takes too long to block appends, so it walks without a lock and returns
// ErrBusy if bbolt committed a transaction in the meantime.
func (s *Store) EraseDeleted() error {
	f, err := os.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	const anyLength = math.MaxInt64 // disables openPages' check of the file size, since the file may be growing

	s.backendMu.Lock() // block all use of the log, since a partly written meta page (file header) would look corrupt
	before, err := openPages(f, anyLength)
	s.backendMu.Unlock()
	if err != nil {
		return err
	}
	// Walk the tree to mark the pages in use. An error is only meaningful if no
	// transaction changed the pages during the walk.
	checkErr := before.check(func(_, _, _ []byte) error { return nil })

	s.backendMu.Lock()
	defer s.backendMu.Unlock()
	// If the transaction ID hasn't changed, the pages that the walk didn't
	// visit are still free. The lock keeps bbolt from reusing them while we
	// erase them.
	after, err := openPages(f, anyLength)
	if err == nil && after.txid != before.txid {
		return ErrBusy
	}
	if err = errors.Join(checkErr, err); err != nil {
		return err
	}
	return before.eraseUnvisited(f)
}

// eraseUnvisited punches a hole over each run of consecutive pages that p.check
// didn't visit. A run ends at a visited page or at the end of the database.
func (p *pages) eraseUnvisited(f *os.File) (err error) {
	start := uint64(2) // start of the current run; pages 0 and 1 are the meta pages
	for id := start; id <= p.pageCount && err == nil; id++ {
		if id < p.pageCount && !p.wasVisited(id) {
			continue
		}
		if id > start {
			err = platform.EraseRange(f, int64(start*p.bytesPerPage), int64((id-start)*p.bytesPerPage))
		}
		start = id + 1
	}
	return err
}
