package simulation

import (
	"sync"
	"testing"
	"testing/synctest"

	"mailraft/store/state"

	"github.com/hashicorp/go-hclog"
)

// While Pebble changes to a new write-ahead log, it holds a lock and waits for the last
// sync of the old one. A sync that took time would stop virtual time for ever, because
// other goroutines wait for the lock.
func TestStateIsSyncedWhileItsLogChanges(t *testing.T) {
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
