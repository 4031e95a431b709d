package admin

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// Faults tracks local problems with a member's files and listeners, such as an
// invalid certificate file or a port that's already in use. These don't stop
// the process. Instead, Faults rechecks them every few seconds so they can be
// fixed without a restart, and caches the result for status reports.
//
// Set Detect and Logger before use. The methods are safe for concurrent use.
type Faults struct {
	// Detect retries any listeners that failed to open, then returns the
	// remaining problems.
	Detect func() []mail.MemberProblem
	Logger hclog.Logger
	mu     sync.Mutex                           // serializes calls to Update
	last   atomic.Pointer[[]mail.MemberProblem] // most recent result of Detect
}

// faultCheckInterval is short so that a listener opens soon after its problem is fixed.
const faultCheckInterval = 5 * time.Second

// Run calls Update periodically until ctx is done.
func (f *Faults) Run(ctx context.Context) {
	for await.Sleep(ctx, faultCheckInterval) {
		f.Update()
	}
}

// Update checks for problems and logs any that have appeared or been resolved
// since the last check.
func (f *Faults) Update() {
	f.mu.Lock()
	defer f.mu.Unlock()
	previous := mail.ProblemTexts(f.List())
	f.last.Store(new(f.Detect()))
	current := mail.ProblemTexts(f.List())
	for _, text := range current {
		if !slices.Contains(previous, text) {
			f.Logger.Error("problem detected, will check again", "fault", text)
		}
	}
	for _, text := range previous {
		if !slices.Contains(current, text) {
			f.Logger.Info("problem resolved", "fault", text)
		}
	}
}

// List returns the problems found by the last Update. The caller must not
// modify the slice.
func (f *Faults) List() []mail.MemberProblem {
	if list := f.last.Load(); list != nil {
		return *list
	}
	return nil
}
