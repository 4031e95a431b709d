package datadir

import (
	"encoding/json"
	"errors"
	"os"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/mail"
)

// A member that is killed again and again, for example by a memory limit, gets a lease after each start. So
// no other member takes over, and it begins the same deliveries for ever. This file notices such a loop: the
// same message was in flight at the end of several short processes. An orderly stop leaves none in flight.
//
// A witness or an idle member delays no delivery in such a loop, but the boundary cannot rely on it. So this file
// also counts short processes that did not stop in order, whatever they have delivered. That count is only reported.

const (
	interruptedName = "interrupted" // has the number of such processes for each message
	interruptedMax  = 3             // more than a message needs to be set aside as poison, so that poison does not spread
	steadyTime      = time.Minute   // a process that runs for so long ends the count

	shortRunsName = "short-runs" // has a byte for each process since the last steady one, or the last orderly stop
	shortRunsMax  = 5
)

// countInterruptions adds the messages that the last process left in flight to the counts in a file, and
// reports whether the member is in a loop. In a loop the file stays as it is, because nothing is delivered.
// If the loop begins now, suspects are the messages that were in flight each time.
func countInterruptions(path string, inFlight []mail.AttemptResult) (isLoop bool, suspects []mail.AttemptResult, err error) {
	before := files.ReadState[map[mail.ID]int](os.ReadFile, path) // the file is not synced; if it is damaged, the count begins again

	for _, n := range before {
		if n >= interruptedMax {
			return true, nil, nil
		}
	}

	if len(inFlight) == 0 { // the counts stay, because the last process may have ended before its first delivery
		return false, nil, nil
	}
	counts := map[mail.ID]int{}
	for _, r := range inFlight {
		counts[r.ID] = before[r.ID] + 1
		if counts[r.ID] >= interruptedMax {
			suspects = append(suspects, r)
		}
	}

	b, err := json.Marshal(counts)
	return len(suspects) > 0, suspects, errors.Join(err, os.WriteFile(path, b, 0o600))
}

// watchRestarts finds out whether the member is in a loop, and ends the loop after steadyTime.
// A loop counts as one crash. So a message that gets each member killed is set aside after the second loop.
func (fl *InFlight) watchRestarts(path string, inFlight []mail.AttemptResult) {
	isLoop, suspects, err := countInterruptions(path, inFlight)
	if err != nil {
		fl.fail(err)
	}
	if len(fl.last) == 0 {
		fl.last = suspects
	}
	fl.isLoop.Store(isLoop)
	// This process counts as a short one until it has run for steadyTime. That is best effort, because it is only reported.
	shortRuns, _ := os.ReadFile(fl.shortRunsPath)
	_ = os.WriteFile(fl.shortRunsPath, append(shortRuns, '.'), 0o600)
	fl.endsEarly.Store(len(shortRuns) >= shortRunsMax)
	time.AfterFunc(steadyTime, func() {
		_ = os.Remove(path) // if the file stays, the next process tries again
		_ = os.Remove(fl.shortRunsPath)
		fl.isLoop.Store(false)
		fl.endsEarly.Store(false)
	})
}

// EndsEarly reports whether the last processes of this member were all killed or crashed soon after their start.
func (fl *InFlight) EndsEarly() bool { return fl.endsEarly.Load() }

// KeepsRestarting reports whether other members should deliver this member's mail. It is false for nil.
func (fl *InFlight) KeepsRestarting() bool { return fl != nil && fl.isLoop.Load() }
