package datadir

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/limit"
	"mailraft/member/config"
	"mailraft/store/content"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Stores are the three stores of one member. The Raft log has the commands, the state is the result of applying
// them, and the content store has the text of the messages. A crash can leave the log and the state out of
// step, so opening them includes making them agree (reconciling).
type Stores struct {
	State   *state.DB
	FSM     *fsm.FSM // applies the log to State
	Content *content.Store
	Log     *raftlog.Store // nil until OpenLog or UseLog

	ContentWrites limit.Stopwatch // shows a slow or frozen disk

	config *config.Config
	logger hclog.Logger
	fatal  func(error)
}

// OpenStores opens all stores in a data directory, and reconciles the log with the state.
// fatal is called when a store fails later; it must end the process.
func OpenStores(c *config.Config, log hclog.Logger, fatal func(error)) (*Stores, error) {
	for _, dir := range []string{DirState, DirContent, DirLog} {
		if err := MakePrivate(c.Path(dir)); err != nil {
			return nil, err
		}
	}
	s, err := OpenTables(c, vfs.Default, log, fatal)
	if err != nil {
		return nil, err
	}
	if err = s.OpenLog(); err == nil {
		err = s.reconcile()
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// MakePrivate creates a directory for a store, if there is none. Only this user may read mail and
// addresses: the files in these directories are readable for all, and the data directory itself may be
// readable as well.
func MakePrivate(dir string) error {
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.Chmod(dir, 0o700)); err != nil {
		return fmt.Errorf("make %s private: %w", dir, err)
	}
	return nil
}

// OpenTables opens the state and the content, but not the log. The data directory is in
// fs.
func OpenTables(c *config.Config, fs vfs.FS, log hclog.Logger, fatal func(error)) (*Stores, error) {
	s := &Stores{config: c, logger: log, fatal: fatal}
	if err := s.openTables(fs); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Stores) openTables(fs vfs.FS) (err error) {
	c := s.config
	s.State, err = state.Open(state.Options{FS: fs, Dir: c.Path(DirState), Fatal: s.fatal, Logger: s.logger})
	if err != nil {
		return err
	}

	s.FSM = fsm.New(s.State, s.fatal, s.logger.Named("fsm"))
	if err := checkFormat(s.FSM); err != nil {
		return err
	}

	s.Content, err = content.Open(content.Options{
		FS:         fs,
		Dir:        c.Path(DirContent),
		Fatal:      s.fatal,
		SpaceMin:   c.Disk.MinBytes,
		SpaceShort: c.Disk.Short(),
		Logger:     s.logger.Named("content"),
		Stopwatch:  &s.ContentWrites,
	})
	return err
}

// Close closes the stores. Nothing may use them any more.
func (s *Stores) Close() (err error) {
	if s.Log != nil {
		err = errors.Join(err, s.Log.Close())
	}
	if s.Content != nil {
		err = errors.Join(err, s.Content.Close())
	}
	if s.State != nil {
		s.FSM.Close()
		err = errors.Join(err, s.State.Close())
	}
	return err
}

// OpenLog opens the log, and does not reconcile it with the state.
func (s *Stores) OpenLog() (err error) {
	if err := os.MkdirAll(s.config.Path(DirLog), 0o700); err != nil {
		return fmt.Errorf("create log directory: %w", err)
	}
	var salt [8]byte
	_, _ = rand.Read(salt[:]) // never fails: crypto/rand ends the process instead
	s.Log, err = raftlog.Open(raftlog.Options{
		Path:   s.config.Path(DirLog, fileLog),
		Salt:   binary.NativeEndian.Uint64(salt[:]),
		Fatal:  s.fatal,
		Logger: s.logger.Named("log"),
	})
	return err
}

// HasLog reports whether a data directory has the file of the log.
func HasLog(c *config.Config) bool {
	_, err := os.Stat(c.Path(DirLog, fileLog))
	return !errors.Is(err, os.ErrNotExist)
}

// UseLog reconciles a log with the state. Close closes it.
func (s *Stores) UseLog(log *raftlog.Store) error {
	s.Log = log
	return s.reconcile()
}

// reconcile completes what a crash has interrupted: the installation of a snapshot, or
// the recovery of the boundary.
func (s *Stores) reconcile() error {
	v := s.FSM.View()
	at := v.Applied()
	v.Close()
	if _, err := s.Reconcile(s.Log, at.Index, at.Term, s.FSM.Installing()); err != nil {
		return err
	}
	return s.FinishRecovery()
}

// Reconcile empties the log if it does not contain the last entry of an installed
// snapshot. l is the log as Raft sees it. Reconcile returns true if Raft must be
// restarted, because Raft still relies on entries that are gone.
//
// index and term are those of the last entry in the state. installing means that the state has just been replaced by
// a snapshot from the leader. The state keeps this mark until the log fits again, so that a crash cannot skip this
// step.
func (s *Stores) Reconcile(l raft.LogStore, index, term uint64, installing bool) (restart bool, err error) {
	discard, restart, err := s.Log.MatchState(index, term, installing)
	if err != nil {
		return false, err
	}
	if discard {
		s.logger.Warn("discarding the Raft log because it conflicts with the installed snapshot", "index", index, "term", term)
		if err := raftlog.Empty(l); err != nil {
			return false, fmt.Errorf("discard log: %w", err)
		}
	}
	if installing {
		s.FSM.Settled()
	}
	return restart, nil
}

// FinishRecovery completes a recovery if the process died after writing it to the
// log. It applies the whole log, because no other member can have a different one any
// more. This must happen before the member talks to others, because only the state
// shows them that the boundary was recovered.
//
// In a recovery, an operator makes this member the only one, because a majority of the members was lost.
func (s *Stores) FinishRecovery() error {
	last, err := s.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}
	at, _ := s.FSM.Applied()
	if last <= at {
		return nil
	}
	var l raft.Log
	if err := s.Log.GetLog(last, &l); err != nil {
		return fmt.Errorf("read last log entry: %w", err)
	}
	if command.KindOf(&l) != command.KindRecover {
		return nil
	}
	s.FSM.Replay(s.Entries(at+1, last))
	s.logger.Warn("cluster recovered; this is now its only member", "index", last)
	return nil
}

// Entries returns the log entries from first to last. If one cannot be read, it
// stops the process.
func (s *Stores) Entries(first, last uint64) iter.Seq[*raft.Log] {
	return func(yield func(*raft.Log) bool) {
		for i := first; i <= last; i++ {
			var l raft.Log
			if err := s.Log.GetLog(i, &l); err != nil {
				s.fatal(fmt.Errorf("read entry %d: %w", i, err))
				return
			}
			if !yield(&l) {
				return
			}
		}
	}
}
