package fsm

import (
	"errors"
	"fmt"
	"io"

	"mailraft/fsm/tables"
)

// A member that lacks more entries than the leader's log has gets a snapshot of the whole state instead.
// This file installs such a snapshot. The state and the Raft log are stored separately and cannot be
// replaced in one step, so rowInstalling marks the time in which they may not fit together.

// Restore implements raft.FSM. It replaces all replicated rows with those of a
// received snapshot, or none. The state never goes back to an earlier index. The leader's permission to deliver (a
// lease) may rely on this member having applied an entry, such as one that gave its messages to another member.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()

	f.forgetHashes()
	f.SetOwn(rowInstalling, nil)
	f.db.Sync()

	s := &streamReader{r: r, position: f.checkNotOlder}
	f.settings.Store(nil) // so that no view combines new rows with old settings
	err := f.db.Replace(tables.ReplicatedLow, tables.ReplicatedHigh, s.rows(), s.fault)
	v := f.View()
	at := v.Applied()
	f.settings.Store(v.Settings())
	v.Close()
	if err != nil {
		f.Settled() // the old state was kept
		return err
	}

	// Everything that was derived from the old rows is invalid now.
	clear(f.starts)
	f.mu.Lock()
	f.due.first = nil
	f.mu.Unlock()
	f.coverage.Reset()
	f.routes.Add(1)
	f.setPosition(at)

	if f.install != nil {
		if err := f.install(at.Index, at.Term); err != nil {
			return err
		}
	}
	f.Settled()
	return nil
}

// checkNotOlder refuses a snapshot that is older than the state. v is the row with
// its position.
func (f *FSM) checkNotOlder(v []byte) error {
	var a tables.Applied
	if tables.Dec.Unmarshal(v, &a) != nil {
		return fmt.Errorf("%w: cannot read log position", ErrSnapshot)
	}
	if at, _ := f.Applied(); a.Index < at {
		return fmt.Errorf("%w: snapshot is at entry %d, state is at entry %d", ErrOlder, a.Index, at)
	}
	return nil
}

// ErrOlder is returned for a snapshot that is older than the state. This happens if
// the leader did not get an answer and sends it again.
var ErrOlder = errors.New("snapshot is older than the current state")

// rowInstalling is a row that is not replicated. It exists from before a snapshot is installed until the
// log fits to the new state. If the process stops in between, the log lacks the last entry of the state.
// The row tells the next start that this is no damage.
const rowInstalling = "installing"

// OnInstall sets the function that makes the log fit to a newly installed snapshot,
// raftlog.MatchState. It must be called before Raft is started.
func (f *FSM) OnInstall(settle func(index, term uint64) error) { f.install = settle }

// Installing reports whether the last process stopped while it installed a snapshot.
func (f *FSM) Installing() bool {
	_, ok := f.Own(rowInstalling)
	return ok
}

// Settled records that the log fits to the state again, so that no installation is in progress.
func (f *FSM) Settled() {
	b := f.db.NewBatch()
	b.Delete([]byte(ownPrefix + rowInstalling))
	b.Commit()
	f.db.Sync()
}
