package frontends

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestProblemsOfFrontEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f Problems
		f.record("f2", []string{"a listener is closed"})
		f.record("f1", []string{"too many sessions"})
		if got, want := f.List(), []string{"front end f1: too many sessions", "front end f2: a listener is closed"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		time.Sleep(reportLife)
		f.record("f1", nil)
		time.Sleep(time.Second)
		if got := f.List(); len(got) != 0 {
			t.Errorf("got %q after one has recovered and the other one was stopped", got)
		}
	})
}
