package fsm

import (
	"errors"
	"fmt"
	"io"

	"mailraft/fsm/tables"
)

// A member that has fallen behind the start of the leader's log receives a
// snapshot of the whole state, which this file installs. The state and the Raft
// log are stored separately and can't be replaced together atomically. If the
// process dies in between, the log won't contain the state's last entry. We
// therefore keep a local row, rowInstalling, for as long as the two may be
// inconsistent. If the next startup finds that row, it reconciles the log and
// calls FinishInstall, instead of treating the mismatch as corruption.

// Restore implements raft.FSM. It atomically replaces all replicated rows with
// those in the snapshot r. It returns ErrCorruptSnapshot if r is invalid, and
// ErrStaleSnapshot if r is older than the current state.
//
// The state must never move backward. The leader may have given this member
// permission to deliver mail (a lease) because it had applied a certain entry,
// such as one that reassigned some of its messages. With an older state, it
// would deliver those messages too.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()

	// Discard our state hashes first, so that they're never taken for hashes of
	// the new rows.
	f.clearHashes()
	// Durably mark the installation as started before changing any rows. The
	// snapshot doesn't replace local rows, so the mark survives it. Only the
	// row's existence matters.
	f.SetLocalRow(rowInstalling, nil)
	f.db.Sync()

	// Replace checks s.readErr after the last row, and changes nothing if the
	// snapshot was invalid or stale.
	s := &streamReader{r: r, checkPosition: f.checkNotOlder}
	// Disable the settings cache while the rows change, so that a concurrent
	// view can't combine the old settings with the new rows. Without the cache,
	// a view reads the settings from its own rows, which is also how we refill
	// it below.
	f.settings.Store(nil)
	err := f.db.Replace(tables.ReplicatedLow, tables.ReplicatedHigh, s.rows(), s.readErr)
	v := f.View()
	at := v.Applied()
	f.settings.Store(v.Settings())
	v.Close()
	// A failed Replace leaves the old state intact, so the log still matches it.
	if err != nil {
		f.FinishInstall()
		return err
	}

	// Invalidate everything derived from the old rows. The directory may have
	// changed too, so have queued mail checked for rerouting.
	clear(f.scanStarts)
	f.mu.Lock()
	f.scheduled.earliest = nil
	f.mu.Unlock()
	f.coverage.Reset()
	f.directoryChanges.Add(1)
	f.lastControlIndex.Store(at.Index)
	f.setPosition(at)

	// If this fails, rowInstalling stays, since the log may not match the state.
	if f.onInstall != nil {
		if err := f.onInstall(at.Index, at.Term); err != nil {
			return err
		}
	}
	f.FinishInstall()
	return nil
}

// checkNotOlder returns an error if a snapshot is older than the current state.
// v is the snapshot's tables.AppliedKey row, which holds the position of the
// last log entry it includes.
func (f *FSM) checkNotOlder(v []byte) error {
	var a tables.Applied
	if tables.Dec.Unmarshal(v, &a) != nil {
		return fmt.Errorf("%w: cannot read log position", ErrCorruptSnapshot)
	}
	if at, _ := f.Applied(); a.Index < at {
		return fmt.Errorf("%w: snapshot is at entry %d, state is at entry %d", ErrStaleSnapshot, a.Index, at)
	}
	return nil
}

// ErrStaleSnapshot is returned for a snapshot that's older than the current
// state. This can happen when the leader misses our response and resends a
// snapshot.
var ErrStaleSnapshot = errors.New("snapshot is older than the current state")

// rowInstalling names the local row that exists from just before a snapshot is
// installed until the log matches the new state.
const rowInstalling = "installing"

// OnInstall registers the function that reconciles the Raft log with a newly
// installed snapshot (see raftlog.Store.MatchState). It must be called before
// Raft starts.
func (f *FSM) OnInstall(reconcile func(index, term uint64) error) { f.onInstall = reconcile }

// Installing reports whether a snapshot installation is unfinished. At startup,
// this means that the previous process died during one.
func (f *FSM) Installing() bool {
	_, ok := f.LocalRow(rowInstalling)
	return ok
}

// FinishInstall durably records that the log matches the state again, ending
// any snapshot installation.
func (f *FSM) FinishInstall() {
	b := f.db.NewBatch()
	b.Delete([]byte(localPrefix + rowInstalling))
	b.DeleteRange(tables.HopRecords(), tables.HopRecords().End()) // they lack the outcomes that the snapshot covers
	b.Commit()
	f.db.Sync()
}
