package scheduler

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/replication"
)

// seedSlowly simulates an initial sync at 1 MiB/s. The first four users have
// 3,600 MiB each, and the rest have 1 MiB.
func seedSlowly(j *fakeJob, ctx context.Context) error {
	meter := j.request.Meter
	if !j.Summary.Copies[peer].IsRecorded {
		j.Summary.SeedSize = 1 << 20
		if j.user < "user04" {
			j.Summary.SeedSize *= 3600
		}
		meter.Size.Store(j.Summary.SeedSize)
		meter.Copied.Store(0)

		if j.user < "user04" && j.request.MayPostpone {
			return errPostponed
		}
	}

	for meter.Copied.Load() < j.Summary.SeedSize {
		if !await.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
		meter.CountTraffic(1 << 20)
	}

	j.Summary.Copies = summarizeSynced().Copies
	return reportInSync(j, ctx)
}

func TestLongInitialSyncsShowProgressAndDoNotBlockSmallOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(10)

		if r := playRounds(t, p, all, time.Minute, seedSlowly); r.Seeding.MailboxesDone != 6 || r.Seeding.Bytes>>20 != 4*3600+6 {
			t.Errorf("wrong progress after a minute: %+v", r.Seeding)
		}
		r := playRounds(t, p, all, 29*time.Minute, seedSlowly)
		if len(r.Failed) > 0 || r.IsSeeded || r.Seeding.Remaining.Std().Round(5*time.Minute) != 50*time.Minute {
			t.Errorf("wrong result after half an hour: %+v", r)
		}
		if r := p.summarize(Roles{CatchUpDeadline: 1}, nil); len(r.Failed) != 4 {
			t.Errorf("switchover reported failures %v, want all four unsynced mailboxes", r.Failed)
		}

		if r := playRounds(t, p, all, 85*time.Minute, seedSlowly); len(r.Failed) > 0 || r.IsSeeded {
			t.Errorf("during the last initial sync: got %+v, want unseeded and no failures", r)
		}
		if r := playRounds(t, p, all, 10*time.Minute, seedSlowly); !r.IsSeeded || r.Seeding.Mailboxes != 0 {
			t.Errorf("at the end: got %+v, want seeded", r)
		}

		// Reseeding individual mailboxes leaves the server ready for a failover.
		p.seeded = seededServers{true, true}
		for _, a := range all[:2] {
			a.checkpoint, a.state, a.err = summarizeDamaged(peer, replication.Emptied), replication.ReseedPending, errReseedPending
		}
		r = p.recordSeeding(Roles{}, playRounds(t, p, all, 5*time.Minute, seedSlowly))
		if r.Damage == replication.Emptied || len(r.Failed) > 0 || r.Seeding.Mailboxes != 2 {
			t.Errorf("wrong result during two reseeds: %+v", r)
		}
		p.running.Wait()
	})
}

func TestServerIsNotSeededWhileAFailingSyncMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, all := newPairWithUsers(3)
		playRounds(t, p, all[1:], testRound, reportInSync)

		for _, bytes := range []int{10 << 20, 0} {
			r := playRounds(t, p, all, 2*time.Minute, func(j *fakeJob, _ context.Context) error {
				j.request.Meter.Size.Store(1 << 30)
				j.request.Meter.CountTraffic(bytes)
				return errors.New("the connection has ended")
			})
			if r.IsSeeded != (bytes == 0) {
				t.Errorf("with jobs that each copy %d bytes, IsSeeded = %t", bytes, r.IsSeeded)
			}
		}
	})
}
