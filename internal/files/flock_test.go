package files

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
)

// The next file to be opened reuses the descriptor that the caller has closed.
func TestCanceledAwaitLockLeavesNothingLocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		wanted, unrelated := t.TempDir(), t.TempDir()
		open := func(dir string) *os.File {
			f, err := os.Open(dir)
			if err != nil {
				t.Fatal(err)
			}
			return f
		}

		for range 100 {
			f := open(wanted)
			_ = AwaitLock(ctx, f) // may succeed despite the cancellation
			f.Close()
			next := open(unrelated)
			synctest.Wait()

			for _, dir := range []string{wanted, unrelated} {
				probe := open(dir)
				if !TryLock(probe) {
					t.Fatalf("%s is locked", dir)
				}
				probe.Close()
			}
			next.Close()
		}
	})
}
