package admin

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/await"

	"github.com/hashicorp/go-hclog"
)

// Faults knows which files and listeners of a member do not work, such as an invalid certificate
// file or a port that is in use. The process keeps running without them. Faults checks again every few
// seconds, so that a repair needs no restart, and keeps the result for the status.
type Faults struct {
	// Find describes all current faults. It first tries to open the listeners that are closed.
	Find   func() []string
	Logger hclog.Logger
	mu     sync.Mutex               // held while Find runs
	last   atomic.Pointer[[]string] // Find has last returned these faults
}

// checkEvery is short, so that a closed listener opens soon after its file was corrected.
const checkEvery = 5 * time.Second

// Run looks for faults until ctx ends.
func (f *Faults) Run(ctx context.Context) {
	for await.Sleep(ctx, checkEvery) {
		f.Update()
	}
}

// Update looks for faults once, and logs those that are new or corrected.
func (f *Faults) Update() {
	f.mu.Lock()
	defer f.mu.Unlock()
	previous := f.List()
	current := f.Find()
	f.last.Store(&current)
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

// List returns the faults that were found last.
func (f *Faults) List() []string {
	if list := f.last.Load(); list != nil {
		return *list
	}
	return nil
}
