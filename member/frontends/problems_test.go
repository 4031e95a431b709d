package frontends

import (
	"slices"
	"strings"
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

func TestFrontEndAddsOnlyFewShortLines(t *testing.T) {
	var f Problems
	f.record("f1", slices.Repeat([]string{"old\n\nWhat to do:\x00\n" + strings.Repeat("x", 10000)}, 1000))
	list := f.List()
	if len(list) != problemsMax {
		t.Fatalf("got %d problems, want %d", len(list), problemsMax)
	}
	if !strings.HasPrefix(list[0], "front end f1: old What to do: x") {
		t.Errorf("got %.50q, want one line", list[0])
	}
	if len(list[0]) > 2*problemTextMax {
		t.Errorf("a problem has %d bytes", len(list[0]))
	}
}
