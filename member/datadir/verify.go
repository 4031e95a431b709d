package datadir

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/store/content"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// The stores in the data directory.
const (
	DirState   = "state"
	DirContent = "content"
	DirLog     = "raft"
	fileLog    = "raft.db"

	// DirTracking has the tracking records. They can be copied from other members.
	DirTracking = "tracking"
)

// verifier checks a data directory that is not in use, for "mailraft disk check". An operator runs that after a
// disk error, to decide whether the member can start again or must be replaced.
type verifier struct {
	dir      string
	out      io.Writer
	problems int      // number of problems found
	identity Identity // set by checkIdentity; zero if it cannot be read
}

// reportDamage prints and counts a problem.
func (v *verifier) reportDamage(what string, err error) {
	v.problems++
	fmt.Fprintf(v.out, "DAMAGED %s: %v\n", what, err)
}

func (v *verifier) printf(format string, a ...any) { fmt.Fprintf(v.out, format+"\n", a...) }

// Verify reads a whole data directory, and prints what is wrong with it: identity,
// state, log and content. It changes nothing. It returns the number of problems, or
// an error if the directory cannot be checked.
func Verify(dir string, out io.Writer) (found int, err error) {
	v := &verifier{dir: dir, out: out}
	if _, err := os.Stat(IdentityDir(dir)); err != nil {
		return 0, fmt.Errorf("%s is not a mailraft data directory: %w", dir, err)
	}
	if err := checkLayout(dir); err != nil {
		return 0, err
	}

	unlock, err := files.LockForReading(dir)
	if err != nil {
		return 0, fmt.Errorf("%w; a running member checks its own content (see \"mailraft status\")", err)
	}
	defer unlock()

	v.checkIdentity()
	wanted, applied, err := v.checkState()
	if err != nil {
		return 0, err
	}
	v.checkLog(applied)
	err = v.checkContent(wanted)
	return v.problems, err
}

func (v *verifier) checkIdentity() {
	id, err := CheckIdentity(v.dir)
	if errors.Is(err, ErrUnusable) { // no file is damaged
		v.printf("identity  %v", err)
		return
	}
	if err != nil {
		v.reportDamage("identity", err)
		return
	}
	v.identity = *id
	v.printf("identity  member %s, queue database ID %s, started %d times", id.Name, id.ID, id.Starts)
}

// checkState checks the state tables. It returns the contents that this member keeps, each with whether
// the member has confirmed to have it, and the last log entry that was applied.
// It returns an error only if this version cannot read the state.
func (v *verifier) checkState() (wanted map[mail.ContentID]bool, applied tables.Applied, err error) {
	wanted = map[mail.ContentID]bool{}
	bad := func(err error) { v.reportDamage("state", err) }
	db, err := state.OpenReadOnly(state.Options{
		FS:     vfs.Default,
		Dir:    filepath.Join(v.dir, DirState),
		Fatal:  bad,
		Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		bad(err)
		return wanted, applied, nil
	}
	defer db.Close()

	machine := fsm.New(db, bad, hclog.NewNullLogger())
	if err := checkFormat(machine); err != nil {
		return nil, applied, err
	}

	view := machine.View()
	defer view.Close()
	applied = view.Applied()
	messages := view.Verify(bad)

	self, _ := view.Member(v.identity.ID)
	for m := range view.Messages(mail.ID{}) {
		if self.Keeps(m) {
			wanted[m.Content.ID] = wanted[m.Content.ID] || self.Has(m)
		}
	}

	if err := v.identity.CheckSecret(view.Tables); err != nil {
		v.reportDamage("identity", err)
	}
	v.printf("state     applied entry %d of term %d; %d messages, %d content blobs required on this member",
		applied.Index, applied.Term, messages, len(wanted))
	return wanted, applied, nil
}

// checkLog checks every log entry, and that none is missing between the state and the log.
func (v *verifier) checkLog(applied tables.Applied) {
	r, err := raftlog.Check(filepath.Join(v.dir, DirLog, fileLog))
	if err != nil {
		v.reportDamage("log", err)
		return
	}
	if r.First > applied.Index+1 {
		v.reportDamage("log", fmt.Errorf("log starts at entry %d, but the state ends at entry %d", r.First, applied.Index))
	}
	if r.Term < applied.Term {
		v.reportDamage("log", fmt.Errorf("log ends in term %d, but the state is already in term %d", r.Term, applied.Term))
	}
	v.printf("log       entries %d to %d, term %d", r.First, r.Last, r.Term)
}

// checkContent checks every file with stored content. Missing content is damage only if the
// member has had it.
func (v *verifier) checkContent(wanted map[mail.ContentID]bool) error {
	found := func(c mail.Content) { delete(wanted, c.ID) }
	bad := func(err error) { v.reportDamage("content", err) }
	r, err := content.Check(vfs.Default, filepath.Join(v.dir, DirContent), found, bad)
	if errors.Is(err, os.ErrNotExist) {
		bad(err)
		return nil
	}
	if err != nil {
		return err
	}

	v.printf("content   %d blobs in %d segments, %d bytes", r.Contents, r.Segments, r.Bytes)
	if n := tables.Count(slices.Collect(maps.Values(wanted)), func(wasHere bool) bool { return wasHere }); n > 0 {
		bad(fmt.Errorf("%d previously stored blobs are missing", n))
	}
	if len(wanted) > 0 {
		v.printf("content   %d required blobs are missing or corrupt; "+
			"the member will fetch them from other members", len(wanted))
	}
	return nil
}
