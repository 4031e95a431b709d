package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// statusOf returns the status reported by member id of a three-member cluster.
// The members in missing aren't accepting mail.
func statusOf(id mail.MemberID, missing ...mail.MemberID) api.Status {
	st := api.Status{Time: mail.At(time.Now()), Member: api.MemberStatus{ID: id, Leader: 1}}
	for _, other := range []mail.MemberID{3, 1, 2} {
		m := api.MemberInfo{ID: other, State: "up", Role: api.RoleVoter, Refill: &api.Refill{}}
		if slices.Contains(missing, other) {
			m.Refusal = &api.Check{Reason: "shutting down"}
		}
		st.Members = append(st.Members, m)
	}
	return st
}

// All members are upgraded at the same moment, as with unattended upgrades, and
// each takes a while to restart.
func TestMembersRestartOneAfterTheOther(t *testing.T) {
	for _, restart := range []time.Duration{time.Second, 25 * time.Second, 2 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			var down []mail.MemberID // needs no lock, because the goroutines use it at different virtual times
			done := make(chan mail.MemberID)
			for id := mail.MemberID(1); id <= 3; id++ {
				go func() {
					err := awaitTurn(t.Context(), func(context.Context) (api.Status, error) { return statusOf(id, down...), nil })
					if err != nil || len(down) > 0 {
						t.Errorf("member %d restarted while %v were down: %v", id, down, err)
					}
					down = append(down, id)
					time.Sleep(restart)
					down = nil
					done <- id
				}()
			}
			for range 3 {
				<-done
			}
		})
	}
}

func TestMembersTakeTurnsWhileAnotherIsDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const drained = 3
		var restarting atomic.Uint64 // member ID, or 0
		var members sync.WaitGroup
		for id := mail.MemberID(1); id < drained; id++ {
			members.Go(func() {
				err := awaitTurn(t.Context(), func(context.Context) (api.Status, error) {
					return statusOf(id, drained, mail.MemberID(restarting.Load())), nil
				})
				if other := restarting.Swap(uint64(id)); err != nil || other != 0 {
					t.Errorf("member %d stopped waiting while member %d was restarting: %v", id, other, err)
				}
				time.Sleep(2 * time.Minute)
				restarting.Store(0)
			})
		}
		members.Wait()
	})
}

// In an idle cluster, the time in the status only advances on each tick.
func TestIdleMemberRestartsAtTheBeginningOfItsTurn(t *testing.T) {
	for _, tick := range []time.Duration{20 * time.Second, 21 * time.Second} {
		for id := mail.MemberID(1); id <= 3; id++ {
			synctest.Test(t, func(t *testing.T) {
				first := time.Now() // start of member 1's turn
				time.Sleep(restartWindow + turnPollInterval)
				err := awaitTurn(t.Context(), func(context.Context) (api.Status, error) {
					st := statusOf(id)
					st.Time = mail.At(first.Add(time.Since(first).Truncate(tick)))
					return st, nil
				})
				late := time.Since(first)%(3*turnLength) - time.Duration(id-1)*turnLength
				if err != nil || late < 0 || late > restartWindow {
					t.Errorf("ticks every %s: member %d restarted %s into its turn: %v", tick, id, late, err)
				}
			})
		}
	}
}

func TestTurnWithMissingMembers(t *testing.T) {
	noQuorum := api.Status{Member: api.MemberStatus{ID: 1}}
	for _, c := range []struct {
		name   string
		status func(after time.Duration) (api.Status, error)
		most   time.Duration // maximum wait
		fails  bool
	}{
		{"no quorum", func(time.Duration) (api.Status, error) { return noQuorum, nil }, time.Minute, false},
		{"no answer", func(time.Duration) (api.Status, error) { return api.Status{}, errors.New("starting") }, time.Minute, false},
		{"a new leader is being elected", func(after time.Duration) (api.Status, error) {
			if after < 5*time.Second {
				return noQuorum, nil
			}
			return statusOf(1), nil
		}, 2 * time.Minute, false},
		{"another member is missing all the time", func(time.Duration) (api.Status, error) { return statusOf(1, 2), nil }, 12 * time.Minute, false},
		{"another member has failed hours ago, after its upgrade", func(time.Duration) (api.Status, error) {
			st := statusOf(1, 2)
			i := slices.IndexFunc(st.Members, func(m api.MemberInfo) bool { return m.ID == 2 })
			st.Members[i].State, st.Members[i].Since = "down", st.Time.Add(-5*time.Hour)
			return st, nil
		}, maxTurnWait, true},
		{"another member fails after its upgrade", func(after time.Duration) (api.Status, error) {
			if after < 2*time.Second {
				return statusOf(1), nil
			}
			return statusOf(1, 2), nil
		}, maxTurnWait, true},
		{"one member is drained, and the other fails after its upgrade", func(after time.Duration) (api.Status, error) {
			if after < forceRestartAfter {
				return statusOf(1, 2), nil
			}
			return statusOf(1, 2, 3), nil
		}, maxTurnWait, true},
		{"one member is missing, and the quorum ends with the upgrade of the other", func(after time.Duration) (api.Status, error) {
			if after < forceRestartAfter {
				return statusOf(1, 2), nil
			}
			return noQuorum, nil
		}, maxTurnWait, true},
		{"a majority fails after its upgrade", func(after time.Duration) (api.Status, error) {
			if after < 2*time.Second {
				return statusOf(1), nil
			}
			return noQuorum, nil
		}, maxTurnWait, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(restartWindow) // miss member 1's restart window
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), c.most+turnPollInterval)
				defer cancel()
				err := awaitTurn(ctx, func(context.Context) (api.Status, error) { return c.status(time.Since(began)) })
				if (err != nil) != c.fails || ctx.Err() != nil {
					t.Errorf("after %v: %v", time.Since(began), err)
				}
			})
		})
	}
}

func TestMemberCannotRestartWhileAnotherIsUnavailable(t *testing.T) {
	st := statusOf(1)
	if !canSpare(st) {
		t.Error("canSpare = false, although the other two members accept mail")
	}
	for name, change := range map[string]func(*api.MemberInfo){
		"down":          func(m *api.MemberInfo) { m.State = api.MemberDown },
		"draining":      func(m *api.MemberInfo) { m.State = api.MemberDraining },
		"has no answer": func(m *api.MemberInfo) { m.Refill = nil },
		"refuses mail":  func(m *api.MemberInfo) { m.Refusal = &api.Check{Reason: "disk"} },
	} {
		st := statusOf(1)
		change(&st.Members[0])
		if canSpare(st) {
			t.Errorf("another member %s: canSpare = true, want false", name)
		}
	}
}

func TestMemberWaitsForItsShardAndCountsTheWitness(t *testing.T) {
	const witness = 0
	for _, tt := range []struct {
		name    string
		shards  []int         // for members 1, 2, …; member 1 is the one restarting
		stopped mail.MemberID // 0 for none
		want    bool
	}{
		{name: "a pair and a witness", shards: []int{1, 1, witness}, want: true},
		{name: "without the witness", shards: []int{1, 1, witness}, stopped: 3},
		{name: "without the other member of the shard", shards: []int{1, 1, 2, 2, witness}, stopped: 2},
		{name: "without a member of another shard", shards: []int{1, 1, 2, 2, witness}, stopped: 3, want: true},
	} {
		st := api.Status{Member: api.MemberStatus{ID: 1}}
		for i, shard := range tt.shards {
			m := api.MemberInfo{ID: mail.MemberID(i + 1), State: api.MemberUp, Role: api.RoleVoter, Shard: shard, Witness: shard == witness}
			if m.ID != tt.stopped {
				m.Refill = &api.Refill{}
			}
			st.Members = append(st.Members, m)
		}
		if got := canSpare(st); got != tt.want {
			t.Errorf("%s: canSpare = %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestAwaitTurnFailsWithoutAccess(t *testing.T) {
	for _, denied := range []error{errors.Join(api.ErrUnreachable, fs.ErrPermission), api.Forbiddenf("not enrolled")} {
		synctest.Test(t, func(t *testing.T) {
			if awaitTurn(t.Context(), func(context.Context) (api.Status, error) { return api.Status{}, denied }) == nil {
				t.Errorf("restart was allowed despite the error %v", denied)
			}
		})
	}
}

func TestAwaitTurnFailsWithTheWrongSocket(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\necho $STATE\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	member := &session{client: api.NewClient(filepath.Join(dir, "none"))}

	for state, mayRestart := range map[string]bool{"active": false, "activating": true, "failed": true} {
		t.Setenv("STATE", state)
		_, unreachable := member.fetchStatus(t.Context())
		synctest.Test(t, func(t *testing.T) {
			err := awaitTurn(t.Context(), func(context.Context) (api.Status, error) { return api.Status{}, unreachable })
			if (err == nil) != mayRestart {
				t.Errorf("service is %s: got error %v", state, err)
			}
		})
	}
}
