package datadir

import (
	"encoding/json"
	"errors"
	"os"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/mail"
)

// This file detects two ways in which a member can keep restarting.
//
// A restart loop is when the same message is in flight at the end of several
// short-lived processes, for example because it triggers the OOM killer. A
// clean shutdown never leaves a message in flight. The member obtains a new
// delivery lease from the leader each time it starts, so without this check no
// other member would take over, and it would retry the same deliveries forever.
//
// Flapping is a series of short runs that didn't shut down cleanly, whether or
// not they were delivering anything. An idle member that's flapping doesn't
// delay any mail, but the cluster still can't rely on it. Flapping is only used
// for status reporting.

const (
	interruptedName = "interrupted" // file holding a JSON map from message ID to number of interrupted deliveries
	// maxInterrupted is the number of interrupted deliveries of one message
	// that makes a restart loop. A message that makes the process panic is
	// suspended after only two, so it's stopped before other members take over
	// and panic too.
	maxInterrupted = 3
	stableUptime   = time.Minute // running this long resets both counts

	shortRunsName = "short-runs" // file holding one byte per process since the last stable run or clean shutdown
	// maxShortRuns is the number of consecutive short runs that counts as flapping.
	maxShortRuns = 5
)

// countInterruptions updates the interruption counts in the file at path with
// the messages that the previous process left in flight, and reports whether
// the member is in a restart loop.
//
// When a loop is first detected, suspects lists the messages that were in
// flight every time. After that, suspects is nil and the file is left
// unchanged, since the member has stopped delivering.
func countInterruptions(path string, inFlight []mail.AttemptResult) (inLoop bool, suspects []mail.AttemptResult, err error) {
	before := files.ReadState[map[mail.ID]int](os.ReadFile, path) // not synced; start from zero if it's corrupt

	for _, n := range before {
		if n >= maxInterrupted {
			return true, nil, nil
		}
	}

	if len(inFlight) == 0 { // keep the counts: the process may have died before its first delivery
		return false, nil, nil
	}
	counts := map[mail.ID]int{}
	for _, r := range inFlight {
		counts[r.ID] = before[r.ID] + 1
		if counts[r.ID] >= maxInterrupted {
			suspects = append(suspects, r)
		}
	}

	b, err := json.Marshal(counts)
	return len(suspects) > 0, suspects, errors.Join(err, os.WriteFile(path, b, 0o600))
}

// watchRestarts checks for a restart loop and for flapping at startup, and
// resets both counts once the process has run for stableUptime. path is the
// file of interruption counts, and inFlight holds a fault for each message that
// the previous process left in flight.
//
// The cluster suspends a message after two faults. If the process crashed, as
// in a panic, every message in flight gets a fault. If it was killed, as by
// SIGKILL, the messages only get one when a loop is detected. A message that
// gets every member killed is therefore suspended after the second loop.
func (fl *InFlight) watchRestarts(path string, inFlight []mail.AttemptResult) {
	inLoop, suspects, err := countInterruptions(path, inFlight)
	if err != nil {
		fl.onWriteError(err)
	}
	// After a crash, pendingFaults already lists every message in inFlight.
	if len(fl.pendingFaults) == 0 {
		fl.pendingFaults = suspects
	}
	fl.inRestartLoop.Store(inLoop)
	// Count this run as short until it reaches stableUptime or Close is called.
	// Errors are ignored because the count is only informational.
	shortRuns, _ := os.ReadFile(fl.shortRunsPath)
	_ = os.WriteFile(fl.shortRunsPath, append(shortRuns, '.'), 0o600)
	fl.flapping.Store(len(shortRuns) >= maxShortRuns)
	time.AfterFunc(stableUptime, func() {
		_ = os.Remove(path) // on failure, the next process will try again
		_ = os.Remove(fl.shortRunsPath)
		fl.inRestartLoop.Store(false)
		fl.flapping.Store(false)
	})
}

// IsFlapping reports whether the last several processes all crashed or were
// killed within a minute of starting, regardless of deliveries. It becomes
// false once this process has run for a minute.
func (fl *InFlight) IsFlapping() bool { return fl.flapping.Load() }

// InRestartLoop reports whether the member is in a restart loop that
// interrupts its deliveries, in which case other members should deliver its
// mail. It returns false if fl is nil.
func (fl *InFlight) InRestartLoop() bool { return fl != nil && fl.inRestartLoop.Load() }
