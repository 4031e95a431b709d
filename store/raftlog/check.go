package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// This file detects corruption before anything relies on the log. checkFile is
// a quick check that runs at every startup. Check is a full one, for
// administrators verifying a stopped member's disk.

// checkFile validates the database at path before bbolt opens it. It checks
// every page in use, the key order, the term and vote checksums, and that the
// entries are contiguous. fresh is true if there is no log yet.
//
// checkFile calls visit for each log entry. It doesn't verify entry checksums,
// which would take seconds. GetLog verifies them on every read instead.
func checkFile(path string, visit func(index uint64, value []byte)) (fresh bool, err error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()

	// Take the same file lock as bbolt, because a file that's being written
	// would look corrupt.
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return false, ErrInUse
	} else if err != nil {
		return false, err
	}

	info, err := f.Stat()
	if err != nil {
		return false, err
	}
	if info.Size() == 0 {
		return true, nil // created but never written
	}

	p, err := openPages(f, info.Size())
	if err != nil {
		return false, err
	}
	var last uint64
	return false, p.check(func(bucket, key, value []byte) error {
		switch string(bucket) { // bucket names are defined by raft-boltdb
		case "conf": // the term, the vote and a flag that a journal exists, each with a checksum
			_, err := unseal(key, value)
			return err
		case "logs": // entries keyed by index; checked below
		default:
			return corruptionErrorf("unexpected bucket %q", bucket)
		}

		if len(key) != 8 {
			return corruptionErrorf("invalid index length of %d bytes", len(key))
		}
		index := binary.BigEndian.Uint64(key)
		if last != 0 && index != last+1 {
			return corruptionErrorf("entries %d to %d are missing", last+1, index-1)
		}
		last = index
		visit(index, value)
		return nil
	})
}

// Summary describes a log verified by Check.
type Summary struct {
	First, Last uint64 // first and last entry index, or 0 if the log is empty
	Term        uint64 // current term
}

// Check reads the entire log at path and verifies every entry's checksum,
// without modifying anything. No process, including this one, may have the log
// open. If there is no log yet, Check returns a zero Summary.
func Check(path string) (summary Summary, err error) {
	var errs []error
	s, unlock, err := OpenReadOnly(path, func(err error) { errs = append(errs, err) })
	if err != nil || s == nil {
		return summary, err
	}
	defer unlock()
	if summary.First, summary.Last, err = indexRange(s); err != nil {
		return Summary{}, err
	}
	for i := summary.First; i <= summary.Last && summary.First > 0; i++ {
		var l raft.Log
		_ = s.GetLog(i, &l) // errors are collected by the callback above
	}
	summary.Term, err = s.currentTerm()
	return summary, errors.Join(append(errs, err)...)
}

// OpenReadOnly opens the log at path without modifying it. It returns a nil
// Store if there is no log yet. No process, including this one, may have the
// log open. fatal is called whenever a corrupt entry is read.
//
// The caller must not write to the Store, and must release it by calling unlock
// rather than Close, which would try to move the journal's entries to the
// database.
func OpenReadOnly(path string, fatal func(error)) (s *Store, unlock func(), err error) {
	fresh, err := checkFile(path, func(uint64, []byte) {})
	if err != nil || fresh {
		return nil, func() {}, err
	}
	db, err := raftboltdb.New(raftboltdb.Options{
		Path:        path,
		BoltOptions: &bbolt.Options{Timeout: lockTimeout, ReadOnly: true},
	})
	if err != nil {
		return nil, nil, fmt.Errorf("open raft log %s: %w", path, err)
	}
	j, err := openForReading(db, journalPath(path))
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("read journal %s: %w", journalPath(path), err), db.Close())
	}
	return &Store{path: path, backend: j, fatal: fatal}, func() { db.Close() }, nil
}

// openForReading returns a journal that wraps db and presents both files as one
// read-only log. Unlike openJournal, it doesn't move the entries of the journal
// file at path to db, but keeps them in memory, in journal.tail.
func openForReading(db Bolt, path string) (*journal, error) {
	j := &journal{Bolt: db}
	// A missing journal file is an error only if db records that it had one.
	_, found, err := statJournal(db, vfs.Default, path)
	if err != nil || !found {
		return j, err
	}
	f, err := vfs.Default.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	_, logs, err := readJournal(f)
	if err == nil {
		j.tail, err = missingInBolt(db, logs)
	}
	return j, err
}
