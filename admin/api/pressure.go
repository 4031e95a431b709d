package api

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// Pressure describes a member's back pressure, which first slows mail down and
// then stops accepting it, so that the member doesn't run out of a resource.
// The overall level is the highest level of any resource.
type Pressure struct {
	Level     string     `json:"level"` // normal, medium or high
	Resources []Resource `json:"resources"`
}

// Resource describes a resource that is monitored for back pressure.
type Resource struct {
	Name string `json:"name"` // disk, memory or queue
	// free bytes for disk, used bytes for memory, or active messages for queue
	Value    int64  `json:"value"`
	Unknown  bool   `json:"unknown,omitempty"` // whether the value couldn't be measured
	Level    string `json:"level"`
	Medium   int64  `json:"medium"`   // threshold for the medium level
	High     int64  `json:"high"`     // threshold for the high level
	Headroom int64  `json:"headroom"` // how far the value is from the next level's threshold; 0 if the level is high
}

// Resource names.
const (
	ResourceDisk   = "disk"
	ResourceMemory = "memory"
	ResourceQueue  = "queue"
)

// Back pressure levels.
const (
	PressureNormal = "normal"
	PressureMedium = "medium" // manual resubmission is paused
	PressureHigh   = "high"   // new mail isn't accepted
)

// PressureLevels lists the back pressure levels from lowest to highest.
var PressureLevels = []string{PressureNormal, PressureMedium, PressureHigh}

// DescribeHeadroom returns a summary of how far each resource is from its next
// level, such as "disk 3.0 GiB to medium".
func (p *Pressure) DescribeHeadroom() string {
	var parts []string
	for i := range p.Resources {
		r := &p.Resources[i]
		next := slices.Index(PressureLevels, r.Level) + 1
		switch {
		case !r.HasLimit():
		case next < len(PressureLevels):
			parts = append(parts, fmt.Sprintf("%s %s to %s", r.Name, r.FormatAmount(r.Headroom), PressureLevels[next]))
		default:
			parts = append(parts, r.Name+" "+r.Level)
		}
	}
	return strings.Join(parts, ", ")
}

// Number returns 0 if the level is normal, 1 if it's medium and 2 if it's high.
func (p *Pressure) Number() int { return max(slices.Index(PressureLevels, p.Level), 0) }

// HasLimit reports whether the resource's value is known and its thresholds are
// enabled. A disabled threshold is 0 or math.MaxInt64.
func (r *Resource) HasLimit() bool { return !r.Unknown && r.Medium > 0 && r.Medium < math.MaxInt64 }

// FormatAmount formats n in the resource's unit, either bytes or messages.
func (r *Resource) FormatAmount(n int64) string {
	if r.Name == ResourceQueue {
		return english.Plural(int(n), "message", "")
	}
	return FormatBytes(n)
}

// FormatBytes formats n bytes for display, rounded and in binary units, such as
// "1.5 MiB". A negative n is shown as zero.
func FormatBytes(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }
