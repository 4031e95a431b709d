package repair

import (
	"context"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
)

// pullFunc implements Peers.
type pullFunc func(mail.Content) error

func (f pullFunc) Pull(_ context.Context, c mail.Content) error { return f(c) }

// Content that was marked as lost and then found is at risk like any other if
// its only holder is removed.
func TestRemovalWarnsAboutFoundContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 1, func(_ int, m *tables.Message) {
			m.ContentLost, m.Holders = true, []mail.MemberID{self}
		}).open()
		defer stop()
		store(t, r.Content, contentID(0))

		missing, err := r.FindMissingContent(t.Context(), self)
		if err != nil || len(missing) != 1 {
			t.Errorf("%d messages would be lost with their only holder, want 1; error: %v", len(missing), err)
		}
	})
}

// A member must not report that nothing is missing while it can't fetch found
// content from its holder.
func TestUnfetchedFoundContentCountsAsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 5, foundElsewhere).open()
		defer stop()
		r.Start(pullFunc(func(mail.Content) error { return syscall.ECONNREFUSED }), make(proposals, 1), spawn)
		time.Sleep(time.Minute + time.Second)

		if p := r.Progress(); p.Missing == 0 && !p.Counting {
			t.Errorf("this member has none of the 5 messages, but reports %+v", p)
		}
	})
}

// If found content disappears again, its message must be reported as lost again.
func TestFoundContentCanBeLostAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 1, func(_ int, m *tables.Message) {
			m.ContentLost, m.Holders = true, []mail.MemberID{self}
		}).open()
		defer stop()
		proposed := make(proposals, 1)
		r.Start(&peers{t: t, to: r.Content, except: []mail.ContentID{contentID(0)}}, proposed, spawn)
		time.Sleep(10*time.Minute + time.Second)

		if len(proposed) == 0 {
			t.Errorf("no member has the content, but it wasn't marked; lost: %d, progress: %+v", r.CountLost(), r.Progress())
		}
	})
}

// applier is a Proposer that applies each command to the local state.
type applier struct{ *fsm.FSM }

func (a applier) ProposeAndApply(_ context.Context, k command.Kind, body any) (command.Result, error) {
	entry, err := command.Encode(k, body)
	if err != nil {
		return command.Result{}, err
	}
	index, now := a.Applied()
	command.SetTimestamp(entry, now)
	results := a.ApplyBatch([]*raft.Log{{Index: index + 1, Term: 1, Type: raft.LogCommand, Data: entry}})
	return command.DecodeResult(results[0].([]byte))
}

// The only copy of a message is unreadable for a minute. It must be found again
// without a restart.
func TestContentIsFoundAfterATemporaryReadError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 1)
		fs := &firstSegmentFS{FS: d.fs, err: syscall.EIO}
		d.fs = fs
		r, stop := d.open()
		defer stop()
		store(t, r.Content, contentID(0))
		r.Content.RollAndWait()

		fs.fails.Store(true)
		r.Start(&peers{t: t, to: r.Content, except: []mail.ContentID{contentID(0)}}, applier{r.State.(*fsm.FSM)}, spawn)
		time.Sleep(time.Minute)
		if r.CountLost() != 1 {
			t.Fatal("setup: the message wasn't marked as lost")
		}
		fs.fails.Store(false)
		r.RequestUrgentScrub()
		time.Sleep(time.Hour)

		if r.CountLost() != 0 {
			t.Error("the message is still lost an hour after its content became readable")
		}
		if p := r.Progress(); p.Damaged != p.Repaired {
			t.Errorf("the content still counts as corrupt: %+v", p)
		}
	})
}

// Rereading a bad sector can take seconds. The content must not count as stored
// in the meantime.
func TestCorruptContentIsMissingWhileItIsReread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 1)
		var isSlow atomic.Bool
		d.fs = errorfs.Wrap(d.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if strings.HasSuffix(op.Path, ".seg") && isSlow.Swap(false) {
				time.Sleep(time.Second)
			}
			return nil
		}))
		r, stop := d.open()
		defer stop()
		store(t, r.Content, contentID(0))
		d.flip(body(contentID(0)))
		r.HandleCorruption(r.Content.Verify(contentID(0)))
		synctest.Wait()

		isSlow.Store(true)
		go r.Content.Revalidate(contentID(0))
		synctest.Wait()
		if len(r.ListMissing()) != 1 {
			t.Error("the corrupt content counts as stored")
		}
		time.Sleep(time.Minute)
	})
}
