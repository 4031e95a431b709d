package tracker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// rejectionOf returns a single rejected attempt by client.
func rejectionOf(client string, recipients ...string) Rejection {
	return Rejection{Client: mail.Trace{Address: client}, Envelope: mail.Envelope{ReversePath: "x@example.com", Recipients: recipients}, Reply: "550 5.1.1 unknown"}
}

// rejected returns the recipients of a client's rejected mail, along with the
// number of records and attempts.
func rejected(t *testing.T, tr *Tracker, client string) (recipients []string, records, attempts int) {
	t.Helper()
	page, err := tr.Search(t.Context(), api.Filter{Client: client, States: []api.State{"rejected"}, Limit: 100})
	found := page.Messages
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range found {
		for _, r := range m.Recipients {
			recipients = append(recipients, r.Address)
			attempts += r.Attempts
		}
	}
	return recipients, len(found), attempts
}

// runTracker runs a tracker until stop is called.
func runTracker(t *testing.T, tr *Tracker) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { tr.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

func TestACrashLosesOnlyTheRejectionsOfTheLastMinute(t *testing.T) {
	for _, isBusy := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := newBoundary(t)
			disk := vfs.NewCrashableMem()
			tr := openTracker(t, disk, b, 1)
			resume := make(chan struct{})
			tr.MaxSize = func(int64) int64 {
				if isBusy { // blocks Run's loop
					<-resume
				}
				return 1 << 30
			}
			defer runTracker(t, tr)()
			defer close(resume)
			for i := range 4 {
				tr.Reject(b.at.Time, rejectionOf("192.0.2.1", fmt.Sprintf("u%d@example.org", i)))
				synctest.Sleep(time.Minute)
				crashed := openTracker(t, disk.CrashClone(vfs.CrashCloneCfg{}), b, 1)
				if recipients, _, _ := rejected(t, crashed, "192.0.2.1"); len(recipients) != i+1 {
					t.Errorf("busy %t: a crash after %d minutes left recipients %q", isBusy, i+1, recipients)
				}
			}
		})
	}
}

func TestACleanStopLosesNoRejection(t *testing.T) {
	b := newBoundary(t)
	disk := vfs.NewCrashableMem()
	tr := openTracker(t, disk, b, 1)
	stop := runTracker(t, tr)
	tr.Reject(b.at.Time, rejectionOf("192.0.2.1", "anna@example.org"))
	stop()
	tr.Reject(b.at.Time, rejectionOf("192.0.2.1", "bob@example.org")) // a session can still end with a rejection
	if err := tr.Close(); err != nil {
		t.Fatal(err)
	}
	restarted := openTracker(t, disk.CrashClone(vfs.CrashCloneCfg{}), b, 1)
	if recipients, _, _ := rejected(t, restarted, "192.0.2.1"); len(recipients) != 2 {
		t.Errorf("recipients = %q, want both", recipients)
	}
}

func TestACrashLosesNoFlushedClientOrRecipient(t *testing.T) {
	b := newBoundary(t)
	rng := rand.New(rand.NewPCG(1, 2))
	disk := vfs.NewCrashableMem()
	tr := openTracker(t, disk, b, 1)
	const clients = 7
	for i := range 40 { // the member crashes after each flush
		to := fmt.Sprintf("u%d@example.org", i/clients)
		tr.Reject(b.at.Time.Add(time.Duration(i)*time.Second), rejectionOf(fmt.Sprint("192.0.2.", i%clients), to))
		if err := tr.flush(false); err != nil {
			t.Fatal(err)
		}
		disk = disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(2) * 50, RNG: rng})
		tr = openTracker(t, disk, b, 1)
		for c := range min(i+1, clients) {
			want := (i-c)/clients + 1
			recipients, records, attempts := rejected(t, tr, fmt.Sprint("192.0.2.", c))
			if len(recipients) != want || records != 1 || attempts != want {
				t.Fatalf("crash %d, client %d: got %q, %d attempts in %d records; want %d in 1", i, c, recipients, attempts, records, want)
			}
		}
	}
}

func TestRepeatedAttemptsAreCountedOnceAMinute(t *testing.T) {
	b := newBoundary(t)
	disk := vfs.NewCrashableMem()
	tr := openTracker(t, disk, b, 1)
	reject := func(n int) {
		for range n {
			tr.Reject(b.at.Time, rejectionOf("192.0.2.1", "anna@example.org"))
		}
	}
	reject(5)
	if err := tr.flush(false); err != nil {
		t.Fatal(err)
	}
	reject(4)
	tr = openTracker(t, disk.CrashClone(vfs.CrashCloneCfg{}), b, 1)
	reject(2)
	if err := tr.flush(false); err != nil {
		t.Fatal(err)
	}
	if _, records, attempts := rejected(t, tr, "192.0.2.1"); records != 1 || attempts != 7 {
		t.Errorf("%d attempts in %d records, want the 5 before the flush and the 2 after the crash in one", attempts, records)
	}
}

// The SMTP reply mustn't wait for a hung disk. Further rejections are still
// recorded during the failure, and all of them are eventually stored.
func TestFailingDiskDoesNotDelayReplies(t *testing.T) {
	for name, fail := range map[string]func(resume chan struct{}) error{
		"hangs": func(resume chan struct{}) error { <-resume; return nil },
		"full":  func(chan struct{}) error { return syscall.ENOSPC },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBoundary(t)
				resume := make(chan struct{})
				disk := vfs.NewCrashableMem()
				var isBroken atomic.Bool
				tr := openTracker(t, errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
					if isBroken.Load() && strings.HasSuffix(op.Path, ".sst") && op.Kind == errorfs.OpFileWrite {
						return fail(resume)
					}
					return nil
				})), b, 1)
				isBroken.Store(true)
				stop := runTracker(t, tr)
				for i := range 3 {
					began := time.Now()
					tr.Reject(b.at.Time, rejectionOf(fmt.Sprint("192.0.2.", i), "anna@example.org"))
					if d := time.Since(began); d > 0 {
						t.Errorf("a reply was delayed by %s", d)
					}
					time.Sleep(flushInterval + time.Second) // the next reply is sent during or after a failing flush
				}
				isBroken.Store(false)
				close(resume)
				time.Sleep(time.Minute) // the store pauses after an error
				stop()
				if err := tr.flush(false); err != nil {
					t.Error(err)
				}
				crashed := openTracker(t, disk.CrashClone(vfs.CrashCloneCfg{}), b, 1)
				if got := search(t, crashed, api.Filter{Recipient: "anna@example.org"}); len(got) != 3 {
					t.Errorf("next flush wrote %q, want all three records", got)
				}
			})
		})
	}
}

func TestRejectionFloodDoesNotEvictAcceptedMail(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const clients, attemptsEach = 1000, 1000
	b := newBoundary(t)
	tr := b.newTracker(1)
	tr.MaxSize = func(int64) int64 { return 4 << 20 } // less than five bytes per attempt
	id := b.accept("anna@example.org", "")
	b.deliver(id)
	follow(t, tr)
	b.expire(id)
	round := make([]Rejection, clients)
	for i := range attemptsEach {
		for c := range round {
			round[c] = rejectionOf(fmt.Sprintf("2001:db8::%x", c), fmt.Sprintf("u%d@example.org", i))
			round[c].Envelope.ReversePath = fmt.Sprintf("s%d@example.com", i)
		}
		for _, x := range round {
			tr.Reject(b.at.Time, x)
		}
	}
	if err := errors.Join(tr.flush(false), tr.trim()); err != nil {
		t.Fatal(err)
	}
	if got := search(t, tr, api.Filter{Recipient: "anna@example.org"}); len(got) != 1 {
		t.Error("the record of accepted mail is missing")
	}
	if _, records, attempts := rejected(t, tr, "2001:db8::5"); records > maxRejectedSenders+1 || attempts != attemptsEach {
		t.Errorf("a client has %d attempts in %d records, want %d in a few", attempts, records, attemptsEach)
	}
}

// A relay or large provider sends mail for many senders from a single IP address.
func TestRejectedMailIsFoundByItsOwnSender(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	for i := range maxRejectedSenders + 2 {
		x := rejectionOf("192.0.2.1", fmt.Sprintf("u%d@example.org", i))
		x.Envelope.ReversePath = fmt.Sprintf("s%d@example.com", i)
		tr.Reject(b.at.Time, x)
	}
	if got := search(t, tr, api.Filter{Sender: "s0@example.com"}); !slices.Equal(got, []string{"u0@example.org rejected"}) {
		t.Errorf("search for the first sender found %q, want its rejection", got)
	}
	beyondLimit := fmt.Sprintf("u%d@example.org", maxRejectedSenders)
	if got := search(t, tr, api.Filter{Recipient: beyondLimit}); len(got) != 1 {
		t.Errorf("search for the recipient of a sender over the limit found %q, want one result", got)
	}
	if got := search(t, tr, api.Filter{Sender: "@example.com", Recipient: beyondLimit}); got != nil {
		t.Errorf("found %q by a sender that was not recorded", got)
	}
}

func TestFurtherRecipientsDoNotReplaceRecordedOnes(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	var all []string
	for i := range maxRejectedRecipients + 5 {
		all = append(all, fmt.Sprintf("u%d@example.org", i))
	}
	tr.Reject(b.at.Time, rejectionOf("192.0.2.1", all...))
	got, _, attempts := rejected(t, tr, "192.0.2.1")
	if want := append(slices.Clip(all[:maxRejectedRecipients]), ""); !slices.Equal(got, want) {
		t.Errorf("the record has %q, want %q", got, want)
	}
	if attempts != len(all) {
		t.Errorf("%d attempts, want %d", attempts, len(all))
	}
}

func TestASearchFindsTheLatestAttemptOfAClient(t *testing.T) {
	b := newBoundary(t)
	tr := b.newTracker(1)
	first := hourOf(b.at.Time) + mail.Time(time.Hour.Milliseconds())
	last := first.Add(50 * time.Minute)
	for _, at := range []mail.Time{first, last} {
		tr.Reject(at, rejectionOf("198.51.100.1", "anna@example.org"))
	}
	for since, want := range map[mail.Time]int{last: 1, last + 1: 0} {
		if got := search(t, tr, api.Filter{Recipient: "anna@example.org", NewerThan: api.MomentAt(since)}); len(got) != want {
			t.Errorf("found %q since %s, want %d records", got, since, want)
		}
	}
}
