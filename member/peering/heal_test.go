package peering

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// addressOf maps each voter to its address. Member 1 is the corrupt one.
var addressOf = map[mail.MemberID]string{1: "a", 2: "b", 3: "c"}

// dialVoters returns a DialFunc that can only reach the voters in greetings.
func dialVoters(greetings map[mail.MemberID]greeting) DialFunc {
	return func(_ context.Context, addr, _ string) (net.Conn, error) {
		for id, g := range greetings {
			if addressOf[id] != addr {
				continue
			}

			g.Term, g.Address = 1, addr
			g.OtherVoters = slices.DeleteFunc([]string{"a", "b", "c"}, func(other string) bool { return other == addr })
			near, far := net.Pipe()
			go func() {
				defer far.Close()
				if readMessage(far, new(greeting)) == nil {
					_ = sendMessage(far, response{Greeting: g})
				}
			}()
			return memberConn{Conn: near, id: id}, nil
		}
		return nil, errors.New("connection refused")
	}
}

// restartsWithin reports whether the corrupt member decides to restart within limit.
func restartsWithin(t *testing.T, limit time.Duration, id *datadir.Identity, greetings map[mail.MemberID]greeting) bool {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()

	var c config.Config
	c.Cluster.Peers = []string{"b"}
	return AwaitRestart(ctx, &c, id, dialVoters(greetings), hclog.NewNullLogger())
}

func newCorruptIdentity(t *testing.T) *datadir.Identity {
	id := &datadir.Identity{ID: 1, Addr: addressOf[1]}
	if err := id.Create(t.TempDir(), nil); err != nil {
		t.Fatal(err)
	}
	return id
}

func TestCorruptMemberRestartsOnlyIfOthersKeepQuorum(t *testing.T) {
	serving := greeting{HasLease: true}
	for name, tt := range map[string]struct {
		others map[mail.MemberID]greeting
		mark   string
		want   bool
	}{
		"both follow it":           {others: map[mail.MemberID]greeting{2: serving, 3: serving}, want: true},
		"one is down":              {others: map[mail.MemberID]greeting{2: serving}},
		"one has not caught up":    {others: map[mail.MemberID]greeting{2: serving, 3: {}}},
		"one is rolled back":       {others: map[mail.MemberID]greeting{2: serving, 3: {HasLease: true, RolledBack: true}}},
		"it waits for an operator": {others: map[mail.MemberID]greeting{2: serving, 3: serving}, mark: datadir.MarkWaitingForAdmin},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				id := newCorruptIdentity(t)
				if tt.mark != "" {
					if err := id.SetMark(tt.mark, "a reason"); err != nil {
						t.Fatal(err)
					}
				}

				if got := restartsWithin(t, time.Minute, id, tt.others); got != tt.want {
					t.Errorf("restarts: %v, want %v", got, tt.want)
				}
			})
		})
	}
}

func TestFailedSelfHealIsRetriedOnlyAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := newCorruptIdentity(t)
		others := map[mail.MemberID]greeting{2: {HasLease: true}, 3: {HasLease: true}}
		if !restartsWithin(t, time.Minute, id, others) {
			t.Fatal("member didn't restart")
		}

		if restartsWithin(t, 59*time.Minute, id, others) {
			t.Error("member restarted again within the hour")
		}
		if !restartsWithin(t, 2*time.Minute, id, others) {
			t.Error("member didn't try again after an hour")
		}
	})
}
