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

// RestoreRequest holds the options for [Restore].
type RestoreRequest struct {
	Name   string // new cluster's name; defaults to the name in the backup
	By     string // administrator's name
	Reason string // recorded in the state
	// Progress, if not nil, is called with running totals after each blob (one
	// message's content).
	Progress func(h backup.Header, contents, bytes int64)
}

// Restoration is the result of [Restore].
type Restoration struct {
	Boundary       string        `json:"boundary"` // new cluster's ID
	Name           string        `json:"name"`
	Member         string        `json:"member"`
	MemberID       mail.MemberID `json:"queue_database_id"`
	Backup         backup.Header `json:"backup"`
	Counts         backup.Counts `json:"counts"`
	MissingContent int           `json:"missing_content"` // messages whose content wasn't in the backup
}

// Restore creates a new cluster from the backup read from in, with the member
// configured in c as its first member. The data directory must not already
// contain an identity or stores. The cluster gets the backup's state and
// content, but a new ID, CA and Raft configuration. Other members can then
// join. Delivery is suspended until an administrator resumes it.
//
// The identity is written last, so a restore that's interrupted before that
// step begins can simply be rerun. A fatal storage error terminates the
// process.
func Restore(c config.Config, in io.Reader, req RestoreRequest, log hclog.Logger) (r Restoration, err error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return r, err
	}
	defer unlock()
	if err := clearForRestore(&c); err != nil {
		return r, err
	}
	if err := datadir.MakeStoresPrivate(&c); err != nil {
		return r, err
	}

	stores, err := datadir.OpenWithoutLog(&c, vfs.Default, log, func(err error) {
		fmt.Fprintf(os.Stderr, "mailraft: cannot restore the backup: %v\n", err)
		os.Exit(1)
	})
	if err != nil {
		return r, err
	}

	rs := &restorer{config: c, Stores: stores}
	founder, err := rs.restoreStores(in, req, &r)
	logCloseError(log, stores.Close())
	if err != nil {
		return r, err
	}

	if err := founder.Identity.Create(c.Dir, founder.Files); err != nil {
		return r, err
	}
	return r, os.Remove(c.Path(datadir.FileRestoring))
}

// clearForRestore prepares the data directory by deleting anything left by an
// unfinished restore, and ensuring that datadir.FileRestoring exists. It
// returns an error if the directory has an identity or any other stores.
func clearForRestore(c *config.Config) error {
	if _, err := os.Stat(datadir.IdentityDir(c.Dir)); err == nil {
		return fmt.Errorf("data directory %s already belongs to a member or a joining host: "+
			"choose another dir, or remove this one if you can afford to lose its queued mail", c.Dir)
	}
	if _, err := os.Stat(c.Path(datadir.FileRestoring)); err != nil {
		for _, name := range restoredDirs {
			if _, err := os.Stat(c.Path(name)); !errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf("%s exists: a backup can only be restored into an empty data directory", c.Path(name))
			}
		}
		return files.WriteFile(c.Path(datadir.FileRestoring), nil) // lets a later restore delete what we create
	}
	for _, name := range restoredDirs {
		if err := os.RemoveAll(c.Path(name)); err != nil {
			return fmt.Errorf("clear data directory: %w", err)
		}
	}
	return nil
}

// restoredDirs lists the subdirectories that hold a member's stores. A restore
// creates all but "snapshots", where a running member receives Raft snapshots.
var restoredDirs = []string{datadir.DirState, datadir.DirContent, datadir.DirLog, "snapshots"}

type restorer struct {
	config config.Config
	*datadir.Stores
}

// restoreStores loads the backup into the stores, fills in r, and returns the
// new cluster's first member.
func (rs *restorer) restoreStores(in io.Reader, req RestoreRequest, r *Restoration) (*boundary.Founder, error) {
	b, err := backup.NewReader(in)
	if err != nil {
		return nil, err
	}
	r.Backup = b.Header

	rows := b.State()
	if err := rs.FSM.ReadBackup(rows); err != nil {
		return nil, fmt.Errorf("%w: %w", backup.ErrDamaged, err)
	}
	if _, err := io.Copy(io.Discard, rows); err != nil { // skip to the start of the content
		return nil, err
	}

	if err := rs.restoreContents(b, req.Progress); err != nil {
		return nil, err
	}
	if err := b.Close(); err != nil {
		return nil, err
	}
	r.Counts = b.Trailer.Counts

	if err := rs.checkRestored(b.Header); err != nil {
		return nil, err
	}
	// The old cluster may have split its mail among several shards. The new one
	// starts with a single member, which has to store it all. If the backup omits
	// the Safety Net, this also drops the records of that mail.
	rs.FSM.MergeShards(b.Header.WithoutSafetyNet)
	return rs.foundCluster(req, r)
}

// restoreContents writes all the backup's content to the content store. Commits
// are pipelined, because waiting for each blob to be synced would be slow.
// After an error, closing the store discards any partly written blob.
func (rs *restorer) restoreContents(b *backup.Reader, progress func(backup.Header, int64, int64)) error {
	const maxPending = 256
	pending := make(chan error, maxPending)
	var w *content.Writer // writer for the current blob; nil between blobs
	numPending := 0       // commits that we haven't waited for yet
	wait := func() error {
		numPending--
		return <-pending
	}

	// ReadContents calls write for each chunk of a blob, then done. If complete
	// is false, the backup only has part of the blob, so we discard it.
	write := func(c mail.Content, p []byte) (err error) {
		if w == nil {
			if w, err = rs.Content.Create(c.ID); err != nil {
				return fmt.Errorf("restore content %s: %w", c.ID, err)
			}
		}
		_, err = w.Write(p)
		return err
	}

	done := func(c mail.Content, complete bool) (err error) {
		if err := write(c, nil); err != nil { // create the writer if the blob is empty
			return err
		}
		if !complete {
			w.Abort()
			w = nil
			return nil
		}

		if numPending == maxPending {
			err = wait()
		}
		numPending++
		w.Commit(c.NotAfter, func(err error) { pending <- err })
		w = nil
		// b.Trailer holds running totals, which already include this blob.
		if progress != nil {
			progress(b.Header, b.Trailer.ContentCount, b.Trailer.ContentBytes)
		}
		return err
	}

	err := b.ReadContents(write, done)
	for numPending > 0 {
		err = errors.Join(err, wait())
	}
	return err
}

// checkRestored returns an error if the restored state doesn't match the
// backup's header.
func (rs *restorer) checkRestored(h backup.Header) error {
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

// foundCluster turns the restored state into a new single-member cluster. It
// generates an identity and CA, then writes and applies the first log entries.
// These are numbered to follow the backup's last entry, in a new term.
func (rs *restorer) foundCluster(req RestoreRequest, r *Restoration) (*boundary.Founder, error) {
	founder, err := boundary.NewFounder(rs.config)
	if err != nil {
		return nil, err
	}

	// The Refound command, whose entry kind is KindRestore, replaces the
	// state's cluster ID, CA and membership. Its nonce distinguishes the new
	// log from the old cluster's, which may reuse the same indexes and terms
	// after r.Backup.Index.
	refound := command.Refound{
		Boundary: founder.Identity.Boundary,
		Name:     req.Name,
		CA:       founder.CA,
		CAKey:    founder.CAKey,
		First:    founder.Row,
		Index:    r.Backup.Index,
		By:       req.By,
		Reason:   req.Reason,
		Nonce:    rand.Uint64(),
	}

	logs, err := rs.firstEntries(refound, r)
	if err != nil {
		return nil, err
	}
	if err := rs.OpenLog(); err != nil {
		return nil, err
	}
	if err := rs.Log.Extend(r.Backup.Index, r.Backup.Term, logs); err != nil {
		return nil, err
	}
	rs.FSM.Replay(rs.Entries(r.Backup.Index+1, r.Backup.Index+uint64(len(logs))))

	v := rs.FSM.View()
	defer v.Close()
	b, _ := v.Boundary()
	// Replay doesn't report rejected commands, so check that Refound took effect.
	if b.Boundary != founder.Identity.Boundary {
		return nil, errors.New("the backup cannot be restored: cannot create a new cluster from its state")
	}

	r.Boundary, r.Name = b.Boundary, b.Name
	r.Member, r.MemberID = founder.Identity.Name, founder.Identity.ID
	// Earlier state still has the old cluster's CA, so the member must not
	// update its certificates from any state before this index.
	founder.Identity.CAIndex = v.Applied().Index
	return founder, nil
}

// firstEntries returns the new cluster's first log entries: a Raft
// configuration containing only this member, commands that mark any content
// missing from the backup as lost, and finally refound, which records that the
// member has all the rest. The commands are timestamped with the time of the
// backup. It also sets r.MissingContent.
func (rs *restorer) firstEntries(refound command.Refound, r *Restoration) ([]*raft.Log, error) {
	v := rs.FSM.View()
	defer v.Close()
	var missing []mail.ID
	contents := rs.Content.Lookup()
	for messageID, placement := range v.Placements(mail.ID{} /* from */) {
		if _, ok := contents.Stat(placement.ID); !ok {
			missing = append(missing, messageID)
		}
	}
	r.MissingContent = len(missing)

	log := newSoleMemberLog(refound.First, r.Backup.Time)
	for batch := range slices.Chunk(missing, command.MaxContentLost) {
		lost := command.ContentLost{IDs: batch, By: refound.By, Reason: "it was not in the backup"}
		if err := log.addCommand(command.KindContentLost, lost); err != nil {
			return nil, err
		}
	}
	err := log.addCommand(command.KindRestore, refound)
	return log.logs, err
}
