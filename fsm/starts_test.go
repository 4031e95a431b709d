package fsm

import (
	"fmt"
	"slices"
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// tables.Starts never hides due work, whatever happens to the queues.
func TestStartsHideNothing(t *testing.T) {
	for _, seed := range []uint64{11, 12, 13} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			w, q, kept := newWorld(t, seed), dueQueues{}, 0
			for range 1000 {
				w.step()
				for range w.rng.IntN(3) {
					q.check(t, w.f)
				}
				for _, starts := range q.starts {
					for _, at := range starts {
						if at > 0 {
							kept++
						}
					}
				}
			}
			if kept < 100 {
				t.Errorf("something was remembered %d times: the test sees too little", kept)
			}
		})
	}
}

// dueQueues reads the due work of all members repeatedly, as deliverers do.
type dueQueues struct {
	f      *FSM
	early  int64
	starts map[mail.MemberID]tables.Starts
}

// check compares the results that use tables.Starts with those of a complete scan.
func (q *dueQueues) check(t *testing.T, f *FSM) {
	if early := f.Early(); q.f != f || q.early != early {
		*q = dueQueues{f, early, map[mail.MemberID]tables.Starts{}}
	}
	v := f.View()
	defer v.Close()
	now := v.Tables.Applied().Time
	for m := range v.Members() {
		if q.starts[m.ID] == nil {
			q.starts[m.ID] = tables.Starts{}
		}
		got, want := q.starts[m.ID].Destinations(v.Tables, m.ID), v.Destinations(m.ID)
		for _, to := range want {
			if !slices.Contains(got, to) {
				t.Fatalf("destinations of %s: %q, want %q", m.ID, got, want)
			}
		}
		for _, to := range got {
			if got, want := fmt.Sprint(slices.Collect(q.starts[m.ID].Due(v.Tables, m.ID, to, now))), fmt.Sprint(slices.Collect(v.Due(m.ID, to))); got != want {
				t.Fatalf("due of %s for %s: %s, want %s", m.ID, to, got, want)
			}
		}
	}
}
