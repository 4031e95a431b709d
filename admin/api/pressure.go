package api

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// Pressure is the back pressure of a member, which slows down and then refuses mail before the member runs out of
// a resource. Its level is the highest level of these resources.
type Pressure struct {
	Level     string     `json:"level"` // normal, medium, high
	Resources []Resource `json:"resources"`
}

// Resource is a resource that a member may run out of.
type Resource struct {
	Name string `json:"name"` // disk, memory, queue
	// free bytes (disk), used bytes (memory), active messages (queue)
	Value    int64  `json:"value"`
	Unknown  bool   `json:"unknown,omitempty"` // the value could not be measured
	Level    string `json:"level"`
	Medium   int64  `json:"medium"`   // limit at which the level becomes medium
	High     int64  `json:"high"`     // limit at which the level becomes high
	Headroom int64  `json:"headroom"` // distance from the value to the next limit; 0 at the level high
}

// The names of resources.
const (
	ResourceDisk   = "disk"
	ResourceMemory = "memory"
	ResourceQueue  = "queue"
)

// The levels of back pressure.
const (
	PressureNormal = "normal"
	PressureMedium = "medium" // resubmission waits
	PressureHigh   = "high"   // no new mail is accepted
)

// PressureLevels are the levels of back pressure, from the lowest to the highest.
var PressureLevels = []string{PressureNormal, PressureMedium, PressureHigh}

// Distance describes how far each resource is from its next level, such as "disk 3.0 GiB to medium".
func (p *Pressure) Distance() string {
	var parts []string
	for i := range p.Resources {
		r := &p.Resources[i]
		next := slices.Index(PressureLevels, r.Level) + 1
		switch {
		case !r.HasLimit():
		case next < len(PressureLevels):
			parts = append(parts, fmt.Sprintf("%s %s to %s", r.Name, r.Amount(r.Headroom), PressureLevels[next]))
		default:
			parts = append(parts, r.Name+" "+r.Level)
		}
	}
	return strings.Join(parts, ", ")
}

// Number returns the level as a number: 0 for normal, 1 for medium, 2 for high.
func (p *Pressure) Number() int { return max(slices.Index(PressureLevels, p.Level), 0) }

// HasLimit reports whether the value is known and has a limit that it can reach.
func (r *Resource) HasLimit() bool { return !r.Unknown && r.Medium > 0 && r.Medium < math.MaxInt64 }

// Amount formats a value of the resource with its unit.
func (r *Resource) Amount(n int64) string {
	if r.Name == ResourceQueue {
		return english.Plural(int(n), "message", "")
	}
	return humanize.IBytes(uint64(max(n, 0)))
}
