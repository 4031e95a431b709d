package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/store/content"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Archive is a data directory that is not in use, opened for reading. "mailraft salvage" uses it to rescue mail
// that only this directory has. So it can be opened even if no member may start with it any more.
type Archive struct {
	State   tables.Tables  // as if the whole log was applied
	Content *content.Store // nil if the directory has no content
	// Damage is the first error of reading State. Reads return no errors, and only leave out the rows that they
	// cannot read. So the caller must look here after it has read.
	Damage  error
	closers []func()
}

// OpenArchive opens a data directory, and applies the whole log in memory. It changes nothing.
func OpenArchive(dir string, log hclog.Logger) (_ *Archive, err error) {
	a := &Archive{}
	defer func() {
		if err != nil {
			a.Close()
		}
	}()

	if _, err := os.Stat(filepath.Join(dir, DirState)); err != nil {
		return nil, fmt.Errorf("%s is not a mailraft data directory: %w", dir, err)
	}
	if err := checkLayout(dir); err != nil {
		return nil, err
	}

	unlock, err := files.LockForReading(dir)
	if err != nil {
		return nil, err
	}
	a.closers = append(a.closers, unlock)

	if err := a.openState(dir); err != nil {
		return nil, err
	}

	path := filepath.Join(dir, DirContent)
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return a, nil
	}
	a.Content, err = content.Open(content.Options{FS: vfs.Default, Dir: path, ReadOnly: true, Logger: log.Named("content")})
	if err != nil {
		return nil, err
	}
	a.closers = append(a.closers, func() { _ = a.Content.Close() })
	return a, nil
}

// openState sets a.State. It also applies entries that may not have been committed, because their messages may
// exist nowhere else.
func (a *Archive) openState(dir string) error {
	fatal := func(err error) { a.Damage = cmp.Or(a.Damage, err) }
	db, err := state.OpenReadOnly(state.Options{
		FS:     vfs.Default,
		Dir:    filepath.Join(dir, DirState),
		Fatal:  fatal,
		Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		return err
	}
	a.closers = append(a.closers, func() { _ = db.Close() })
	hole := a.Damage // commits are missing, but all rows can be read

	machine := fsm.New(db, fatal, hclog.NewNullLogger())
	if err := checkFormat(machine); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}

	log, unlock, err := raftlog.OpenReadOnly(filepath.Join(dir, DirLog, fileLog), fatal)
	if err != nil {
		return err
	}
	a.closers = append(a.closers, unlock)
	at, _ := machine.Applied()
	last := at
	if log != nil {
		if last, err = log.LastIndex(); err != nil {
			return fmt.Errorf("read last log index: %w", err)
		}
	}

	// Apply the entries that the state lacks, but stop at any further damage.
	var end func()
	a.State, end = machine.Preview(func(yield func(*raft.Log) bool) {
		for i := at + 1; i <= last && a.Damage == hole; i++ {
			var l raft.Log
			if err := log.GetLog(i, &l); err != nil {
				fatal(fmt.Errorf("read entry %d: %w", i, err))
			} else if !yield(&l) {
				return
			}
		}
	})
	a.closers = append(a.closers, end)

	if a.Damage == hole {
		return nil // the caller decides whether the rows that are left will do
	}
	return a.Damage
}

// Close closes the directory.
func (a *Archive) Close() {
	for _, f := range slices.Backward(a.closers) {
		f()
	}
}
