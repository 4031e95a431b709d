package simulation

import (
	"sync"
	"testing"
	"testing/synctest"

	"mailraft/store/state"

	"github.com/hashicorp/go-hclog"
)

// When Pebble rotates its write-ahead log, it holds a lock while waiting for
// the old log's final sync. If that sync took any virtual time, the clock would
// never advance, because other goroutines are blocked on the lock.
func TestStateSyncsDuringWALRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs, _ := newDisk(1).open(t.Context().Done(), func(err error) { t.Error(err) })
		db, err := state.Open(state.Options{FS: fs, Dir: "state", Fatal: func(err error) { t.Error(err) }, Logger: hclog.NewNullLogger()})
		if err != nil {
			t.Fatal(err)
		}
		var writers sync.WaitGroup
		for range 4 {
			writers.Go(func() {
				for range 50 {
					b := db.NewBatch()
					b.Set([]byte("r"), make([]byte, 1<<20))
					b.Commit()
					db.Sync()
				}
			})
		}
		writers.Wait()
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
}
