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

// This file finds damage in the log before anything relies on it: quickly at each start (checkFile),
// and completely for an administrator who checks the disk of a stopped member (Check).
//
// The log has two files. Most entries are in a database of bbolt. The newest entries may be only in
// the journal, a small write-ahead file (see journal.go).

// checkFile checks the file before bbolt opens it: all pages in use, the order of the keys,
// the checksums of term and vote, and that no entry is missing between the first and the
// last. fresh is true if there is no log yet.
//
// checkFile calls entry for each entry. It does not verify the checksums of entries, because that
// would take seconds. GetLog verifies each entry when it is read.
func checkFile(path string, entry func(index uint64, value []byte)) (fresh bool, err error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()

	// A file that is being written looks damaged, so this takes the same lock as bbolt.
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
		return true, nil // created, but nothing was written
	}

	p, err := openPages(f, info.Size())
	if err != nil {
		return false, err
	}
	var last uint64
	return false, p.check(func(bucket, key, value []byte) error {
		switch string(bucket) { // raft-boltdb has chosen these names
		case "conf": // term, vote, and keyJournal
			_, err := unseal(key, value)
			return err
		case "logs": // entries by their index; checked below
		default:
			return damaged("unexpected bucket %q", bucket)
		}

		if len(key) != 8 {
			return damaged("invalid index length of %d bytes", len(key))
		}
		index := binary.BigEndian.Uint64(key)
		if last != 0 && index != last+1 {
			return damaged("entries %d to %d are missing", last+1, index-1)
		}
		last = index
		entry(index, value)
		return nil
	})
}

// Summary describes a log that was checked.
type Summary struct {
	First, Last uint64 // the indexes of the first and the last entry, or 0
	Term        uint64 // the current term
}

// Check reads the complete log at path and verifies the checksum of every entry. It changes
// nothing. No process may have the log open.
func Check(path string) (summary Summary, err error) {
	var damage []error
	s, unlock, err := OpenReadOnly(path, func(err error) { damage = append(damage, err) })
	if err != nil || s == nil {
		return summary, err
	}
	defer unlock()
	if summary.First, summary.Last, err = indexRange(s); err != nil {
		return Summary{}, err
	}
	for i := summary.First; i <= summary.Last && summary.First > 0; i++ {
		var l raft.Log
		_ = s.GetLog(i, &l) // the error is in damage
	}
	summary.Term, err = s.currentTerm()
	return summary, errors.Join(append(damage, err)...)
}

// OpenReadOnly opens the log at path without changing it. It returns nil if there is no log yet.
// No process may have the log open. The caller must not write, and must call unlock.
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
	return &Store{path: path, db: j, fatal: fatal}, func() { db.Close() }, nil
}

// openForReading returns db together with the entries of its journal at path. It changes
// neither.
func openForReading(db Bolt, path string) (*journal, error) {
	j := &journal{Bolt: db}
	_, found, err := hasJournal(db, vfs.Default, path)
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
