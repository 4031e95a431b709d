// Package pressure defines the back pressure levels, and converts measurements
// into them. Back pressure slows a member down before it runs out of disk space
// or memory, or its queue grows without bound. Manual resubmission is the least
// urgent work, so it's stopped first.
//
// Package member/gauge takes the measurements, and packages resubmit and
// member/queue act on the levels. See resubmit/DESIGN.md for the thresholds.
package pressure

import (
	"fmt"
	"slices"
	"time"

	"mailraft/internal/mail"
)

// Level is the severity of back pressure.
type Level int

// Back pressure levels. Manual resubmit requests are suspended at Medium and
// above. At High, the member also stops accepting new mail.
const (
	Normal Level = iota
	Medium
	High
)

var levelNames = []string{"normal", "medium", "high"}

// String returns "normal", "medium" or "high".
func (l Level) String() string { return levelNames[l] }

// MarshalText implements encoding.TextMarshaler.
func (l Level) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (l *Level) UnmarshalText(b []byte) error {
	i := slices.Index(levelNames, string(b))
	if i < 0 {
		return fmt.Errorf("invalid back pressure level %q", b)
	}
	*l = Level(i)
	return nil
}

// Names of the monitored resources.
const (
	Disk   = "disk"
	Memory = "memory"
	Queue  = "queue"
)

// Meter tracks the pressure level of one resource. It applies hysteresis to
// avoid flapping: a level takes effect at its threshold, but doesn't clear
// until the value has recovered by 10% of that threshold.
//
// A Meter isn't safe for concurrent use.
type Meter struct {
	Name         string // Disk, Memory or Queue
	Medium, High int64  // thresholds, in the same unit as Resource.Value
	LowerIsWorse bool   // lower values are worse, as with free disk space

	level Level
}

// Resource is one reading from a Meter.
type Resource struct {
	Name     string `json:"name"`
	Value    int64  `json:"value"` // free disk bytes, used memory bytes or queued messages; negative if unknown
	Medium   int64  `json:"medium"`
	High     int64  `json:"high"`
	Level    Level  `json:"level"`
	Headroom int64  `json:"headroom"` // how far Value can worsen before the next level; 0 at High
}

// Update records a measurement and returns the resulting reading. A negative
// value means unknown, and resets the level to Normal.
func (m *Meter) Update(value int64) Resource {
	r := Resource{Name: m.Name, Value: value, Medium: m.Medium, High: m.High}
	switch {
	case value < 0:
	case m.reaches(value, m.High, 0) || m.level == High && m.reaches(value, m.High, m.High/10):
		r.Level = High
	case m.reaches(value, m.Medium, 0) || m.level >= Medium && m.reaches(value, m.Medium, m.Medium/10):
		r.Level = Medium
		r.Headroom = m.distance(value, m.High)
	default:
		r.Headroom = m.distance(value, m.Medium)
	}
	m.level = r.Level
	return r
}

// reaches reports whether value has crossed limit or is within margin of it.
// Update passes a margin for levels that are already in effect, so that they
// don't clear right away.
func (m *Meter) reaches(value, limit, margin int64) bool {
	if m.LowerIsWorse {
		return value < limit+margin
	}
	return value >= limit-margin
}

// distance returns how far value can worsen before it reaches limit.
func (m *Meter) distance(value, limit int64) int64 {
	if m.LowerIsWorse {
		return max(0, value-limit)
	}
	return max(0, limit-value)
}

// Pressure describes one member's back pressure. Level is the highest level
// among its resources.
type Pressure struct {
	Level     Level      `json:"level"`
	Resources []Resource `json:"resources"`
}

// MaxReportInterval is the longest that a member normally waits between reports
// of its Pressure to the leader.
const MaxReportInterval = 5 * time.Second

// Of combines resource readings into a Pressure.
func Of(rs ...Resource) Pressure {
	p := Pressure{Resources: rs}
	for _, r := range rs {
		p.Level = max(p.Level, r.Level)
	}
	return p
}

// Worst returns the first resource with the highest level. If that level is
// Normal, ok is false.
func (p Pressure) Worst() (r Resource, ok bool) {
	i := slices.IndexFunc(p.Resources, func(r Resource) bool { return r.Level == p.Level })
	if p.Level == Normal || i < 0 {
		return Resource{}, false
	}
	return p.Resources[i], true
}

// Reason describes the worst resource for an administrator. It returns "" if
// the level is Normal.
func (p Pressure) Reason() string {
	r, ok := p.Worst()
	if !ok {
		return ""
	}
	limit := r.Medium
	if r.Level == High {
		limit = r.High
	}
	switch r.Name {
	case Disk:
		return fmt.Sprintf("disk: %d bytes free, %s threshold is %d", r.Value, r.Level, limit)
	case Memory:
		return fmt.Sprintf("memory: %d bytes in use, %s threshold is %d", r.Value, r.Level, limit)
	}
	return fmt.Sprintf("%s: %d, %s threshold is %d", r.Name, r.Value, r.Level, limit)
}

// Member is the Pressure that a member has recently reported.
type Member struct {
	ID   mail.MemberID
	Name string
	Pressure

	// IsNeeded is set for each voter if the ones that are up and not exhausted
	// don't form a quorum.
	IsNeeded bool
}

// Highest returns the highest level among members, and the reason for it,
// including the member's name. Ties go to the first member.
func Highest(members []Member) (level Level, reason string) {
	for _, m := range members {
		if m.Level > level {
			level, reason = m.Level, m.Name+": "+m.Reason()
		}
	}
	return level, reason
}

// HasLongQueue reports whether the queue has reached Medium.
func (p Pressure) HasLongQueue() bool {
	return slices.ContainsFunc(p.Resources, func(r Resource) bool { return r.Name == Queue && r.Level >= Medium })
}

// IsExhausted reports whether the member is so close to running out of disk
// space or memory that it may have to exit.
func (p Pressure) IsExhausted() bool { return p.DescribeExhaustion() != "" }

// DescribeExhaustion explains which resource is exhausted, or returns "".
//
// High isn't enough for the disk, because a member refuses new mail at that
// level in order to keep the remaining space for more important work.
func (p Pressure) DescribeExhaustion() string {
	for _, r := range p.Resources {
		switch {
		case r.Level != High:
		case r.Name == Memory:
			return Of(r).Reason()
		case r.Name == Disk && r.Value < r.High/2:
			return fmt.Sprintf("disk: %d bytes free, less than half of space-min", r.Value)
		}
	}
	return ""
}
