package recovery

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"

	"mailraft/fsm/command"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"
	"mailraft/store/backup"
	"mailraft/store/content"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RestoreOrder contains the options of Restore.
type RestoreOrder struct {
	Name     string                                     // of the new boundary; if empty, the name of the old one
	By       string                                     // name of the operator
	Reason   string                                     // stored in the state
	Progress func(h backup.Head, contents, bytes int64) // called after each content; may be nil
}

// Restoration reports what was restored.
type Restoration struct {
	Boundary string        `json:"boundary"` // ID of the new boundary
	Name     string        `json:"name"`
	Member   string        `json:"member"`
	MemberID mail.MemberID `json:"queue_database_id"`
	Of       backup.Head   `json:"backup"`
	Counts   backup.Counts `json:"counts"`
	Unstored int           `json:"unstored"` // number of messages whose content is not in the backup
}

// fileRestoring exists while a restore is running. If it is still there when the next
// restore begins, the files of the unfinished restore can be deleted.
const fileRestoring = "RESTORING"

// Restore creates a new boundary from a backup, with this data directory as its first
// member. The boundary has the state and the content of the backup, but a new ID, a
// new CA and a new Raft configuration. Delivery is suspended until the operator
// resumes it. Other members can then join.
//
// The identity is written last. Until then the data directory belongs to no member,
// and Restore can be repeated.
func Restore(c config.Config, in io.Reader, o RestoreOrder, log hclog.Logger) (r Restoration, err error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return r, err
	}
	defer unlock()
	if err := clearForRestore(&c); err != nil {
		return r, err
	}

	stores, err := datadir.OpenTables(&c, vfs.Default, log, func(err error) {
		fmt.Fprintf(os.Stderr, "mailraft: cannot restore the backup: %v\n", err)
		os.Exit(1)
	})
	if err != nil {
		return r, err
	}

	rs := &restorer{config: c, Stores: stores}
	first, err := rs.restoreStores(in, o, &r)
	logCloseError(log, stores.Close())
	if err != nil {
		return r, err
	}

	if err := first.Identity.Create(c.Dir, first.Files); err != nil {
		return r, err
	}
	return r, os.Remove(c.Path(fileRestoring))
}

// clearForRestore returns an error if the data directory is in use, and deletes the
// files of an unfinished restore.
func clearForRestore(c *config.Config) error {
	if _, err := os.Stat(datadir.IdentityDir(c.Dir)); err == nil {
		return fmt.Errorf("data directory %s already belongs to a member or a joining host: "+
			"choose another dir, or remove this one if you can afford to lose its queued mail", c.Dir)
	}
	if _, err := os.Stat(c.Path(fileRestoring)); err != nil {
		for _, name := range restoredDirs {
			if _, err := os.Stat(c.Path(name)); !errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf("%s exists: a backup can only be restored into an empty data directory", c.Path(name))
			}
		}
		return files.WriteFile(c.Path(fileRestoring), nil) // from now on the next restore may delete these directories
	}
	for _, name := range restoredDirs {
		if err := os.RemoveAll(c.Path(name)); err != nil {
			return fmt.Errorf("clear data directory: %w", err)
		}
	}
	return nil
}

// restoredDirs are the directories that a restore creates.
var restoredDirs = []string{datadir.DirState, datadir.DirContent, datadir.DirLog, "snapshots"}

// restorer restores a backup into empty stores.
type restorer struct {
	config config.Config
	*datadir.Stores
}

// restoreStores reads the backup into the stores, and returns the first member of the
// new boundary.
func (rs *restorer) restoreStores(in io.Reader, o RestoreOrder, r *Restoration) (*boundary.Founder, error) {
	b, err := backup.NewReader(in)
	if err != nil {
		return nil, err
	}
	r.Of = b.Head

	rows := b.State()
	if err := rs.FSM.ReadBackup(rows); err != nil {
		return nil, fmt.Errorf("%w: %w", backup.ErrDamaged, err)
	}
	if _, err := io.Copy(io.Discard, rows); err != nil { // reads to the end of the rows, where the content begins
		return nil, err
	}

	if err := rs.restoreContents(b, o.Progress); err != nil {
		return nil, err
	}
	if err := b.Close(); err != nil {
		return nil, err
	}
	r.Counts = b.Tail.Counts

	if err := rs.checkRestored(b.Head); err != nil {
		return nil, err
	}
	rs.FSM.MergeShards(b.Head.WithoutSafetyNet)
	return rs.foundRestored(o, r)
}

// restoreContents stores all content of the backup on disk. It does not wait for the sync of each content before
// it reads the next, because that would be slow.
func (rs *restorer) restoreContents(b *backup.Reader, progress func(backup.Head, int64, int64)) error {
	const pendingMax = 256 // contents that wait for the disk at the same time
	pending := make(chan error, pendingMax)
	var w *content.Writer // of the content that is being read; nil between two contents
	open := 0             // contents that wait for the disk
	wait := func() error {
		open--
		return <-pending
	}

	// b.Contents calls take with each part of a content, and done at its end. whole is false if the backup has only a
	// part of this content, which is then discarded.
	take := func(c mail.Content, p []byte) (err error) {
		if w == nil {
			if w, err = rs.Content.Create(c.ID); err != nil {
				return fmt.Errorf("restore content %s: %w", c.ID, err)
			}
		}
		_, err = w.Write(p)
		return err
	}

	done := func(c mail.Content, whole bool) (err error) {
		if err := take(c, nil); err != nil { // take was not called yet if the content is empty
			return err
		}
		if !whole {
			w.Abort()
			w = nil
			return nil
		}

		if open == pendingMax {
			err = wait()
		}
		open++
		w.Commit(c.NotAfter, func(err error) { pending <- err })
		w = nil
		if progress != nil {
			progress(b.Head, b.Tail.Contents+1, b.Tail.Bytes+c.Size)
		}
		return err
	}

	err := b.Contents(take, done)
	for open > 0 {
		err = errors.Join(err, wait())
	}
	return err
}

// checkRestored returns an error if the restored state is not the one that the backup
// describes.
func (rs *restorer) checkRestored(h backup.Head) error {
	v := rs.FSM.View()
	defer v.Close()
	b, _ := v.Boundary()
	at := v.Applied()
	if at.Index != h.Index || at.Term != h.Term || b.Boundary != h.Boundary {
		return fmt.Errorf("the backup cannot be restored: its state is at entry %d, term %d of cluster %s; "+
			"expected entry %d, term %d of cluster %s",
			at.Index, at.Term, b.Boundary, h.Index, h.Term, h.Boundary)
	}
	return nil
}

// foundRestored turns the restored state into that of a new boundary with this member
// only. It creates an identity and a CA, and writes and applies the first log
// entries.
func (rs *restorer) foundRestored(o RestoreOrder, r *Restoration) (*boundary.Founder, error) {
	f, err := boundary.NewFounder(rs.config)
	if err != nil {
		return nil, err
	}

	// Refound is the command that gives the restored state its new boundary ID, CA and first member.
	refound := command.Refound{
		Boundary: f.Identity.Boundary,
		Name:     o.Name,
		CA:       f.CA,
		CAKey:    f.CAKey,
		First:    f.Row,
		Index:    r.Of.Index,
		By:       o.By,
		Reason:   o.Reason,
		Nonce:    rand.Uint64(),
	}

	logs, err := rs.firstEntries(refound, r)
	if err != nil {
		return nil, err
	}
	if err := rs.OpenLog(); err != nil {
		return nil, err
	}
	if err := rs.Log.Extend(r.Of.Index, r.Of.Term, logs); err != nil {
		return nil, err
	}
	rs.FSM.Replay(rs.Entries(r.Of.Index+1, r.Of.Index+uint64(len(logs))))

	v := rs.FSM.View()
	defer v.Close()
	b, _ := v.Boundary()
	if b.Boundary != f.Identity.Boundary {
		return nil, errors.New("the backup cannot be restored: cannot create a new cluster from its state")
	}

	r.Boundary, r.Name = b.Boundary, b.Name
	r.Member, r.MemberID = f.Identity.Name, f.Identity.ID
	f.Identity.CAIndex = v.Applied().Index
	return f, nil
}

// firstEntries returns the first log entries of the new boundary: a Raft
// configuration with this member only, the messages whose content is missing in the
// backup, and the Refound command.
func (rs *restorer) firstEntries(f command.Refound, r *Restoration) ([]*raft.Log, error) {
	v := rs.FSM.View()
	defer v.Close()
	var missing []mail.ID
	contents := rs.Content.Lookup()
	for id, c := range v.MessageContents(mail.ID{}) {
		if _, ok := contents.Stat(c.ID); !ok {
			missing = append(missing, id)
		}
	}
	r.Unstored = len(missing)

	log := newSoleMemberLog(f.First, r.Of.Time)
	for some := range slices.Chunk(missing, command.ContentLostMax) {
		lost := command.ContentLost{IDs: some, By: f.By, Reason: "it was not in the backup"}
		if err := log.addCommand(command.KindContentLost, lost); err != nil {
			return nil, err
		}
	}
	err := log.addCommand(command.KindRefound, f)
	return log.logs, err
}
