package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/cluster/replica"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/content"
	"mailraft/store/state"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const self mail.MemberID = 1

// disk is the storage of a member that has applied a log of delivered messages.
// Each message's content is derived from its number.
type disk struct {
	t  *testing.T
	fs vfs.FS
}

// newDisk returns a disk with the given number of messages. The change
// functions can modify each message, where n is its zero-based index.
func newDisk(t *testing.T, messages int, change ...func(n int, m *tables.Message)) disk {
	t.Helper()
	d := disk{t, vfs.NewMem()}
	db := d.openState()
	b := db.NewBatch()
	tx := &tables.Tx{Reader: b, Fatal: d.fatal, Batch: b, Log: hclog.NewNullLogger()}
	tx.PutMember(tables.Member{ID: self, Name: "m1", Up: true})
	for n := range messages {
		tx.At, tx.MessagesCreated = tables.Applied{Index: uint64(n + 1), Term: 1, Time: mail.Time(n + 1)}, 0
		text := body(contentID(n))
		m := tx.Create(mail.Content{ID: contentID(n), Size: int64(len(text)), Sum: xxhash.Sum64(text)})
		m.Primary, m.Finished, m.Status = self, tx.At.Time, tables.StatusFinished
		for _, f := range change {
			f(n, m.Message)
		}
		tx.Save(m)
	}
	tx.Put(tables.AppliedKey, tx.At)
	b.Commit()
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	return d
}

func contentID(n int) mail.ContentID { return mail.ContentID{0, byte(n + 1)} }

func body(id mail.ContentID) []byte { return fmt.Append(nil, "content ", id[1]) }

func (d disk) fatal(err error) { d.t.Error(err) }

func (d disk) openState() *state.DB {
	d.t.Helper()
	db, err := state.Open(state.Options{FS: d.fs, Dir: "state", Fatal: d.fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		d.t.Fatal(err)
	}
	return db
}

// open returns an unstarted Repairer and a function that stops it.
func (d disk) open() (r *Repairer, stop func()) {
	d.t.Helper()
	db := d.openState()
	machine := fsm.New(db, d.fatal, hclog.NewNullLogger())
	contents, err := content.Open(content.Options{FS: d.fs, Dir: "content", Fatal: d.fatal})
	if err != nil {
		d.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(d.t.Context())
	r = New(ctx, Config{Self: self, Name: "m1", State: machine, LocalRows: machine, Content: contents, Log: raft.NewInmemStore(),
		Changed: machine.Changed, FetchRate: 1 << 30, ScrubRate: 1 << 30, ScrubInterval: 24 * time.Hour, Logger: hclog.NewNullLogger()})
	return r, func() {
		d.t.Helper()
		cancel()
		synctest.Wait()
		machine.Close()
		if err := contents.Close(); err != nil {
			d.t.Error(err)
		}
		if err := db.Close(); err != nil {
			d.t.Error(err)
		}
	}
}

// store writes the test content for each ID to s.
func store(t *testing.T, s *content.Store, ids ...mail.ContentID) {
	t.Helper()
	for _, id := range ids {
		w, err := s.Create(id)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(body(id)); err != nil {
			t.Fatal(err)
		}
		stored := make(chan error, 1)
		w.Commit(1, func(err error) { stored <- err })
		if err := <-stored; err != nil {
			t.Fatal(err)
		}
	}
}

// peers fakes another member that can serve any content not listed in except.
type peers struct {
	t      *testing.T
	to     *content.Store
	except []mail.ContentID
}

func (p *peers) Pull(_ context.Context, c mail.Content) error {
	if slices.Contains(p.except, c.ID) {
		return replica.ErrNotFound
	}
	if _, ok := p.to.Stat(c.ID); !ok {
		store(p.t, p.to, c.ID)
	}
	return nil
}

// proposals collects proposed commands, and always reports that nothing changed.
type proposals chan any

func (p proposals) ProposeAndApply(_ context.Context, _ command.Kind, body any) (command.Result, error) {
	select {
	case p <- body:
	default: // already proposed
	}
	return command.Result{}, nil
}

func spawn(f func()) { go f() }

func TestMissingContentIsFetched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 20
		r, stop := newDisk(t, messages).open()
		defer stop()
		store(t, r.Content, contentID(3), contentID(7))
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		if all, active := r.Complete(); all != messages || active != messages {
			t.Errorf("complete up to %d and %d, want %d", all, active, messages)
		}
		if p := r.Progress(); p.Missing != 0 || p.Fetched != messages-2 {
			t.Errorf("%+v, want %d fetched", p, messages-2)
		}
	})
}

// The content store can't tell that a file has vanished, so the member must
// detect it by comparing the store with the state.
func TestVanishedFilesAreFetched(t *testing.T) {
	for _, tt := range []struct {
		name              string
		isSealed, isStart bool
	}{
		{name: "before a start", isStart: true},
		{name: "the open segment of a running member"},
		{name: "a sealed segment of a running member", isSealed: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const messages = 20
				d := newDisk(t, messages, func(_ int, m *tables.Message) { m.Holders = []mail.MemberID{self} })
				r, stop := d.open()
				for n := range messages {
					store(t, r.Content, contentID(n))
				}
				r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
				time.Sleep(time.Second)
				if tt.isSealed {
					r.Content.RollAndWait()
				}
				if tt.isStart {
					time.Sleep(time.Minute) // the first scrub finishes, and the next isn't due for a long time
					stop()
				}
				names, _ := d.fs.List("content")
				for _, name := range names {
					_ = d.fs.Remove(d.fs.PathJoin("content", name))
				}
				if tt.isStart {
					r, stop = d.open()
					r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
				}
				defer stop()
				time.Sleep(time.Minute)
				for n := range messages {
					if err := r.Content.Verify(contentID(n)); err != nil {
						t.Error(err)
					}
				}
				if r.ScrubProgress().LastDamage == "" {
					t.Error("the corruption wasn't reported")
				}
			})
		})
	}
}

// Corrupt content that no member could replace is still tracked after a restart.
func TestCorruptionIsTrackedAcrossRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 1)
		r, stop := d.open()
		store(t, r.Content, contentID(0))
		r.Content.RollAndWait()
		d.flip(body(contentID(0)))
		r.Start(&peers{t: t, to: r.Content, except: []mail.ContentID{contentID(0)}}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		stop()
		r, stop = d.open()
		defer stop()
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		if err := r.Content.Verify(contentID(0)); err != nil {
			t.Error(err)
		}
	})
}

// A message is marked as lost if no other member has its content.
func TestLostContentIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 5).open()
		defer stop()
		proposed := make(proposals, 1)
		r.Start(&peers{t: t, to: r.Content, except: []mail.ContentID{contentID(2)}}, proposed, spawn)
		time.Sleep(time.Minute)
		if all, _ := r.Complete(); all != 2 {
			t.Errorf("complete up to %d, want 2, because the third message's content is missing", all)
		}
		lost, ok := (<-proposed).(command.ContentLost)
		if !ok || len(lost.IDs) != 1 || lost.IDs[0].Index() != 3 {
			t.Errorf("proposed %+v", lost)
		}
	})
}

func TestCorruptContentIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 3)
		r, stop := d.open()
		store(t, r.Content, contentID(0), contentID(1), contentID(2))
		stop()
		d.flip(body(contentID(1)))
		r, stop = d.open()
		defer stop()
		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(time.Minute)
		if p := r.Progress(); p.Missing != 0 || p.Fetched != 1 {
			t.Errorf("%+v", p)
		}
		if err := r.Content.Verify(contentID(1)); err != nil {
			t.Error(err)
		}
		if p := r.ScrubProgress(); p.LastDamageTime == 0 || p.LastDamage == "" {
			t.Errorf("the corruption wasn't reported: %+v", p)
		}
	})
}

// flip corrupts the content store by flipping a bit where text is stored.
func (d disk) flip(text []byte) {
	d.t.Helper()
	names, err := d.fs.List("content")
	if err != nil {
		d.t.Fatal(err)
	}
	for _, name := range names {
		path := d.fs.PathJoin("content", name)
		f, err := d.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			d.t.Fatal(err)
		}
		b, err := io.ReadAll(f)
		if at := bytes.Index(b, text); err == nil && at >= 0 {
			_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
		}
		if err = errors.Join(err, f.Close()); err != nil {
			d.t.Fatal(err)
		}
	}
}

// startWithKnownCorruption runs a Repairer for a minute on a member whose state
// is known to be corrupt. Only the last of its three messages is still
// undelivered. The peer is missing the content in except.
func startWithKnownCorruption(t *testing.T, except ...mail.ContentID) (r *Repairer, proposed proposals, stop func()) {
	r, stop = newDisk(t, 3, func(n int, m *tables.Message) {
		if n == 2 {
			m.Finished, m.Status = 0, tables.StatusQueued
		}
	}).open()
	r.HasKnownCorruption = true

	proposed = make(proposals, 1)
	r.Start(&peers{t: t, to: r.Content, except: except}, proposed, spawn)
	time.Sleep(time.Minute)
	return r, proposed, stop
}

func TestKnownCorruptionSkipsDeliveredMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _, stop := startWithKnownCorruption(t)
		defer stop()

		if _, ok := r.Content.Stat(contentID(0)); ok {
			t.Error("a delivered message was checked")
		}
		if !r.Progress().Counting {
			t.Error("Progress reports that no content is missing")
		}

		all, active := r.Complete()
		if all != 0 {
			t.Errorf("all content counts as complete up to %d", all)
		}
		if active != 3 {
			t.Errorf("active content is complete up to %d, want 3", active)
		}
	})
}

func TestKnownCorruptionMarksNothingAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, proposed, stop := startWithKnownCorruption(t, contentID(2))
		defer stop()

		if r.Progress().Missing != 1 {
			t.Fatal("the active message's content wasn't reported as missing")
		}
		if len(proposed) > 0 {
			t.Errorf("proposed %+v", <-proposed)
		}
	})
}

func TestKnownCorruptionPostponesSweeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 1).open()
		defer stop()
		r.HasKnownCorruption = true
		unneeded := contentID(7)
		store(t, r.Content, unneeded)
		r.Content.RollAndWait()

		r.Start(&peers{t: t, to: r.Content}, make(proposals, 1), spawn)
		time.Sleep(5 * time.Minute)

		if _, ok := r.Content.Stat(unneeded); !ok {
			t.Error("a sweep ran despite known corruption")
		}
	})
}
