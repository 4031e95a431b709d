package repair

import (
	"context"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

func rowID(n byte) mail.ID { return mail.NewID(mail.Time(n), uint64(n), 0) }

// Fetches are prioritized by active messages first, then fewest holders, then
// newest. Each failure increases that item's backoff without delaying the
// others.
func TestOrderOfFetches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Repairer{missing: map[mail.ContentID]*missingContent{}}
		lack := func(n byte, active bool, holders int) *missingContent {
			return &missingContent{content: mail.Content{ID: mail.ContentID{n}}, message: rowID(n), active: active, holderCount: holders}
		}
		r.addMissing([]*missingContent{lack(1, false, 3), lack(2, false, 2), lack(3, false, 3), lack(4, true, 3), lack(5, false, 2), lack(6, true, 3)})
		r.addMissing([]*missingContent{lack(7, false, 3), lack(4, true, 3)})
		order := func() (got []byte) {
			for a := r.dequeue(); a != nil; a = r.dequeue() {
				got = append(got, a.content.ID[0])
			}
			return got
		}
		if got, want := order(), []byte{4, 6, 5, 2, 7, 3, 1}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		failed := lack(8, true, 1)
		for failed.tries = range 8 {
			failed.delayStart = time.Now()
			r.activeQueue = []*missingContent{failed}
			r.finishedQueue = []*missingContent{lack(9, false, 1)}
			if got := order(); !slices.Equal(got, []byte{9}) {
				t.Errorf("after %d tries: got %v", failed.tries, got)
			}
			time.Sleep(maxRetryWait)
			if got := order(); !slices.Equal(got, []byte{8}) {
				t.Errorf("a minute after %d tries: got %v", failed.tries, got)
			}
		}
	})
}

// replayedState is a State that advances through several states, as it does
// while a member replays the log.
type replayedState struct {
	State
	steps []State
	step  atomic.Int32
}

func (s *replayedState) View() *tables.View { return s.steps[s.step.Load()].View() }

// A member that catches up from the log must fetch undelivered mail before the
// delivered mail that it missed.
func TestUndeliveredMailIsFetchedFirstAfterLogReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delivered = 10_000
		lastIsQueued := func(n int, m *tables.Message) {
			m.Content.ID, m.Content.Size = mail.ContentID{1, byte(n >> 8), byte(n)}, 100<<10
			if n == delivered {
				m.Finished, m.Status = 0, tables.StatusQueued
			}
		}
		r, stop := newDisk(t, 0).open()
		replayed := &replayedState{State: r.State, steps: []State{r.State}}
		for _, messages := range []int{delivered, delivered + 1} {
			later, stopLater := newDisk(t, messages, lastIsQueued).open()
			defer stopLater()
			replayed.steps = append(replayed.steps, later.State)
		}
		defer stop()
		r.State, r.ScrubRate, r.limiter.rate = replayed, 0, 10<<20

		pulled := make(chan mail.ContentID, 3*delivered)
		r.Start(pullFunc(func(c mail.Content) error { pulled <- c.ID; return nil }), make(proposals, 1), spawn)
		for range 2 {
			time.Sleep(2 * time.Second)
			replayed.step.Add(1)
		}
		time.Sleep(30 * time.Second)

		var ids []mail.ContentID
		for range len(pulled) {
			ids = append(ids, <-pulled)
		}
		if !slices.Contains(ids, mail.ContentID{1, delivered >> 8, delivered & 0xff}) {
			t.Errorf("fetched %d delivered messages, but not the undelivered one", len(ids))
		}
		if all, active := r.Complete(); all >= delivered || active != delivered+1 {
			t.Errorf("complete up to %d and %d while delivered mail is missing", all, active)
		}

		time.Sleep(5 * time.Minute)
		fetched := map[mail.ContentID]bool{}
		for _, id := range ids {
			fetched[id] = true
		}
		for range len(pulled) {
			fetched[<-pulled] = true
		}
		if len(fetched) != delivered+1 {
			t.Errorf("only fetched %d of %d messages", len(fetched), delivered+1)
		}
	})
}

// Corruption in delivered mail must not keep a member from taking over
// undelivered mail whose content it has.
func TestCorruptDeliveredMailDoesNotBlockTakeovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 2, func(n int, m *tables.Message) {
			if n == 1 {
				m.Finished, m.Status = 0, tables.StatusQueued
			}
		})
		r, stop := d.open()
		defer stop()
		store(t, r.Content, contentID(0), contentID(1))
		d.flip(body(contentID(0)))
		r.Start(pullFunc(func(mail.Content) error { return syscall.ECONNREFUSED }), make(proposals, 1), spawn)
		time.Sleep(10 * time.Minute)

		if _, active := r.Complete(); active != 2 {
			t.Errorf("undelivered mail is complete up to %d, want 2", active)
		}

		d.flip(body(contentID(1)))
		r.HandleCorruption(r.Content.Verify(contentID(1)))
		time.Sleep(5 * time.Second)
		if _, active := r.Complete(); active != 1 {
			t.Errorf("corrupt undelivered mail is complete up to %d, want 1", active)
		}
	})
}

// slowPeers takes half an hour for each transfer, as when many large messages
// share a slow link.
type slowPeers struct{ peers }

func (p *slowPeers) Pull(ctx context.Context, c mail.Content) error {
	if !await.Sleep(ctx, 30*time.Minute) {
		return ctx.Err()
	}
	return p.peers.Pull(ctx, c)
}

func TestSlowFetchIsAllowedToFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 1).open()
		defer stop()
		r.Start(&slowPeers{peers{t: t, to: r.Content}}, make(proposals, 1), spawn)
		time.Sleep(31 * time.Minute)

		if p := r.Progress(); p.Fetched != 1 || p.Missing != 0 {
			t.Errorf("got %+v, want the message to have been fetched", p)
		}
	})
}

func TestCorruptContentOfDeletedMessageNeedsNoRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 1)
		r, stop := d.open()
		empty, stopEmpty := newDisk(t, 0).open()
		defer stopEmpty()
		defer stop()
		replayed := &replayedState{State: r.State, steps: []State{r.State, empty.State}}
		r.State = replayed
		store(t, r.Content, contentID(0))
		d.flip(body(contentID(0)))
		r.Start(pullFunc(func(mail.Content) error { return syscall.ECONNREFUSED }), make(proposals, 1), spawn)
		time.Sleep(2 * time.Minute)
		if p := r.Progress(); p.Unrepaired != 1 {
			t.Fatalf("got %+v, want 1 unrepaired item", p)
		}

		replayed.step.Add(1) // deletes the message
		time.Sleep(2 * time.Minute)
		if p := r.Progress(); p.Unrepaired != 0 || p.Damaged != 1 || p.Repaired != 0 {
			t.Errorf("got %+v, want 1 corrupt item that needs no repair", p)
		}
	})
}
