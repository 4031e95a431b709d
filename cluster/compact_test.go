package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestEntriesOfTheLastDayAreKept(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		name string
		ages []time.Duration // of the entries from index 101 on
		want uint64
	}{
		{name: "all are recent", ages: []time.Duration{23 * time.Hour, time.Hour, 0}, want: 3},
		{name: "some are old", ages: []time.Duration{3 * day, 25 * time.Hour, 23 * time.Hour, 0}, want: 2},
		{name: "all are old", ages: []time.Duration{3 * day, 2 * day}, want: 0},
		{name: "the clock of the leader is a little ahead", ages: []time.Duration{2 * day, -time.Minute}, want: 1},
		{name: "the clock of a former leader was far ahead", ages: []time.Duration{-365 * day, time.Hour}, want: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			log, last := raft.NewInmemStore(), uint64(100)
			for _, age := range c.ages {
				last++
				if err := log.StoreLog(&raft.Log{Index: last, AppendedAt: time.Now().Add(-age)}); err != nil {
					t.Fatal(err)
				}
			}
			if got := countRecent(log, last, day); got != c.want {
				t.Errorf("%s: kept %d entries, want %d", c.name, got, c.want)
			}
		})
	}
}
