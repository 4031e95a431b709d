package state

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
)

// withWritePanic simulates a Pebble panic during a write, and returns the fatal
// error that was reported, if any.
func withWritePanic(v any) (reported error) {
	defer handleWritePanic(func(err error) { reported = err })
	if v != nil {
		panic(v)
	}
	return nil
}

func TestFullDiskIsFatal(t *testing.T) {
	if err := withWritePanic(nil); err != nil {
		t.Errorf("a successful write reported %v", err)
	}
	if err := withWritePanic(fmt.Errorf("write 000009.log: %w", syscall.ENOSPC)); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a full disk reported %v", err)
	}
}

func TestOtherPanicsAreNotRecovered(t *testing.T) {
	defer func() {
		if v := recover(); v != "assertion failed" {
			t.Errorf("got panic %v, want the original one", v)
		}
	}()
	err := withWritePanic("assertion failed")
	t.Errorf("the panic was recovered, and reported %v", err)
}
