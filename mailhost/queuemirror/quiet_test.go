package queuemirror

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// These tests run in real time because ctimes come from the kernel. In virtual
// time, directories never count as settled.

// newQuietPair returns a server and a deferred file that has been mirrored. The
// file's directory has settled, so the next round would skip it.
func newQuietPair(t *testing.T, recipients ...string) (a *server, file string) {
	t.Parallel()
	a, _ = newPair(t)
	file = a.accept(deferred, recipients...)
	a.work()

	time.Sleep(minAge)
	a.work()
	a.work()
	return a, file
}

// runSettledRounds waits for the last change to settle, then runs the given
// number of rounds.
func (s *server) runSettledRounds(rounds int) {
	time.Sleep(minAge)
	for range rounds {
		s.work()
	}
}

// expectCopied checks the pending recipients across all copies on the other server.
func (s *server) expectCopied(want ...string) {
	s.t.Helper()
	var pending []string
	for _, file := range s.other.listCopies() {
		stored, err := os.ReadFile(file)
		s.must(err)
		var msg message
		s.must(cbor.Unmarshal(stored[len(digest{}):], &msg))
		pending = append(pending, listPending(msg.Content)...)
	}

	if slices.Sort(pending); !slices.Equal(pending, want) {
		s.t.Errorf("copies have recipients %v, want %v", pending, want)
	}
}

func TestRoundsDoNotListAQuietDirectory(t *testing.T) {
	a, file := newQuietPair(t, "anna")

	accesses := 0
	a.beforeStep = func(_ *server, st step) error {
		if st.name == filepath.Dir(file) {
			accesses++
		}
		return nil
	}
	a.work()

	if accesses != 1 {
		t.Errorf("round accessed the directory %d times, want only a ctime check", accesses)
	}
}

func TestNewFileInAQuietDirectoryGetsACopy(t *testing.T) {
	a, _ := newQuietPair(t, "anna")
	a.accept(deferred, "bert")
	a.runSettledRounds(1)
	a.runSettledRounds(1)

	a.expectCopied("anna", "bert")
}

func TestFileThatIsDeletedFromAQuietDirectoryLosesItsCopy(t *testing.T) {
	a, file := newQuietPair(t, "anna")
	a.must(os.Remove(file))
	a.runSettledRounds(1)

	a.expectCopied()
}

func TestRetryBetweenTwoRoundsUpdatesTheCopy(t *testing.T) {
	a, file := newQuietPair(t, "anna", "bert")
	file = a.move(file, "active")
	a.attempt(file)
	a.move(file, deferred)
	a.runSettledRounds(1)

	a.expectCopied("bert")
}

func TestChangeInPlaceUpdatesTheCopyWithinSomeRounds(t *testing.T) {
	a, file := newQuietPair(t, "anna", "bert")
	a.attempt(file)
	a.runSettledRounds(fullCheckRounds)

	a.expectCopied("bert")
}

func TestFileThatIsCompletedInPlaceGetsACopy(t *testing.T) {
	a, _ := newQuietPair(t, "anna")
	file := a.accept(deferred, "bert")
	a.must(os.Chmod(file, 0o600))
	a.runSettledRounds(2)

	a.must(os.Chmod(file, modeReady))
	a.runSettledRounds(1)
	a.runSettledRounds(1)

	a.expectCopied("anna", "bert")
}

// With hash_queue_depth = 2, new mail in a subdirectory doesn't change the
// parent's ctime.
func TestNewFileInASubdirectoryGetsACopy(t *testing.T) {
	a, file := newQuietPair(t, "anna")
	sub := filepath.Join(filepath.Dir(file), "B")
	a.must(os.Mkdir(sub, 0o700))
	a.runSettledRounds(2)

	file = a.accept(incoming, "bert")
	a.must(os.Rename(file, filepath.Join(sub, filepath.Base(file))))
	a.runSettledRounds(1)
	a.runSettledRounds(1)

	a.expectCopied("anna", "bert")
}

// A restore can replace a file after the round has checked it but before it
// lists the directory.
func TestFileThatIsReplacedDuringARoundKeepsItsCopy(t *testing.T) {
	a, file := newQuietPair(t, "anna")
	a.beforeStep = func(_ *server, st step) error {
		if strings.HasSuffix(st.name, maildrop) {
			a.beforeStep = nil
			a.must(os.Rename(a.accept(incoming, "anna"), file))
			time.Sleep(2 * ctimeGranularity)
		}
		return nil
	}
	a.runSettledRounds(3)

	a.expectCopied("anna")
}

func TestWholeSecondCtimeSettlesOnlyInTheNextSecond(t *testing.T) {
	changed := time.Unix(10, 0)
	if isSettled(changed, changed.Add(900*time.Millisecond)) {
		t.Error("isSettled = true, but another change in the same second would get the same ctime")
	}
}
