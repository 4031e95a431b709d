package pair

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
)

// sizedServers has mailboxes of 3,600 MiB for the first four users, and of 1 MiB for the others.
type sizedServers struct{ answeringPeer }

func (sizedServers) execute(_ context.Context, _ side, c doveadm.Command) ([]byte, error) {
	if c.User < "user04" {
		return []byte(`[{"vsize": 3774873600}]`), nil
	}
	return []byte(`[{"vsize": 1048576}]`), nil
}

// seedSlowly makes a first copy at 1 MiB a second.
func seedSlowly(a *account, ctx context.Context) error {
	inbox := status{"INBOX": {Messages: 1}}
	if a.isFirstCopy() {
		if err := a.measureFirstCopy(ctx, folders{local: inbox}); err != nil {
			return err
		}
	}
	for a.meter.copied.Load() < a.SeedSize {
		if !await.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
		a.meter.countTraffic(1 << 20)
	}

	a.Folders = folders{inbox, inbox}
	return findEqual(a, ctx)
}

func TestLongFirstCopiesShowProgressAndLetSmallOnesPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(10)
		p.servers = sizedServers{}

		if r := playRounds(t, p, jobs, time.Minute, seedSlowly); r.Seeding.MailboxesDone != 6 || r.Seeding.Bytes>>20 != 4*3600+6 {
			t.Errorf("after a minute, the progress is %+v", r.Seeding)
		}
		r := playRounds(t, p, jobs, 29*time.Minute, seedSlowly)
		if len(r.Failed) > 0 || r.IsSeeded || r.Seeding.Remaining.Std().Round(5*time.Minute) != 50*time.Minute {
			t.Errorf("after half an hour, the result is %+v", r)
		}
		if r := p.summarize(Roles{CatchUp: 1}, nil); len(r.Failed) != 4 {
			t.Errorf("a switchover learns only of %v, although four mailboxes are not copied", r.Failed)
		}

		if r := playRounds(t, p, jobs, 85*time.Minute, seedSlowly); len(r.Failed) > 0 || r.IsSeeded {
			t.Errorf("during the last copy, the result is %+v", r)
		}
		if r := playRounds(t, p, jobs, 10*time.Minute, seedSlowly); !r.IsSeeded || r.Seeding.Mailboxes != 0 {
			t.Errorf("in the end, the result is %+v", r)
		}

		// The reseed of single mailboxes leaves the server ready.
		p.seeded = seededServers{true, true}
		for _, j := range jobs[:2] {
			j.account.checkpoint = checkpoint{Activation: 1, mailboxState: mailboxState{Passive: peer, Damage: Emptied}}
			j.last, j.err = j.account.checkpoint, errReseedPending
		}
		r = p.recordSeeding(Roles{}, playRounds(t, p, jobs, 5*time.Minute, seedSlowly))
		if r.Damage == Emptied || len(r.Failed) > 0 || r.Seeding.Mailboxes != 2 {
			t.Errorf("during two reseeds, the result is %+v", r)
		}
		p.running.Wait()
	})
}

func TestServerIsNotSeededWhileAFailingCopyAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, jobs := newPairWithUsers(3)
		playRounds(t, p, jobs[1:], testRound, findEqual)

		for _, bytes := range []int{10 << 20, 0} {
			r := playRounds(t, p, jobs, 2*time.Minute, func(a *account, _ context.Context) error {
				a.meter.size.Store(1 << 30)
				a.meter.countTraffic(bytes)
				return errors.New("the connection has ended")
			})
			if r.IsSeeded != (bytes == 0) {
				t.Errorf("seeded while each job copies %d bytes: %t", bytes, r.IsSeeded)
			}
		}
	})
}

func TestLongPushRenewsItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newModelHistory(1, time.Now)
		a := &account{pair: h.service, user: modelUser, checkpoint: checkpoint{RemovingAt: time.Now()}}
		stop := a.renewRemoving(t.Context())
		time.Sleep(2 * removingLease)
		stop()

		if saved := load[checkpoint](h, nameFile(modelUser, checkpointSuffix)); time.Since(saved.RemovingAt) > removingLease {
			t.Error("mail that the push removes now would not return after a failover")
		}
	})
}
