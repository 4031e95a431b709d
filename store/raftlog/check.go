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

// checkFile checks the file before bbolt opens it: all pages in use, the order of the keys,
// the checksums of term and vote, and that no entry is missing between the first and the
// last. It calls entry for each entry, but does not verify the checksums of entries,
// because that would take seconds. They are verified when the entries are read. It returns
// fresh if there is no log yet.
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
	var last uint64
	return false, checkPages(f, info.Size(), func(bucket, key, value []byte) error {
		switch string(bucket) {
		case "conf":
			_, err := unseal(key, value)
			return err
		case "logs":
		default:
			return damaged("bucket %q", bucket)
		}
		if len(key) != 8 {
			return damaged("an index of %d bytes", len(key))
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
func Check(path string) (r Summary, err error) {
	var found []error
	s, release, err := OpenReadOnly(path, func(err error) { found = append(found, err) })
	if err != nil || s == nil {
		return r, err
	}
	defer release()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return r, err
	}
	r.First, r.Last = first, last
	for i := r.First; i <= r.Last && r.First > 0; i++ {
		var l raft.Log
		_ = s.GetLog(i, &l) // the error is in found
	}
	r.Term, err = s.currentTerm()
	return r, errors.Join(append(found, err)...)
}

// OpenReadOnly opens the log at path without changing it. It returns nil if there is no log yet.
// No process may have the log open. The caller must not write, and must call release.
func OpenReadOnly(path string, fatal func(error)) (s *Store, release func(), err error) {
	fresh, err := checkFile(path, func(uint64, []byte) {})
	if err != nil || fresh {
		return nil, func() {}, err
	}
	db, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{Timeout: lockTimeout, ReadOnly: true}})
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
	_, there, err := hasJournal(db, vfs.Default, path)
	if err != nil || !there {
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
