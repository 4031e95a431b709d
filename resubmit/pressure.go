package resubmit

import (
	"fmt"
	"slices"
)

// Back pressure slows a member down before it runs out of disk space or memory, or its queue
// grows without limit. This file turns measured values into levels. The least urgent work stops
// first: resubmission, which sends delivered mail again after a failover.

// Level is a level of back pressure.
type Level int

// Levels of back pressure. From Medium on, resubmission is suspended. At High, the
// member accepts no new mail.
const (
	Normal Level = iota
	Medium
	High
)

var levelNames = []string{"normal", "medium", "high"}

// String returns the level in lower case.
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

// The resources that are measured.
const (
	Disk   = "disk"
	Memory = "memory"
	Queue  = "queue"
)

// Meter determines the pressure level of one resource. A level begins when the
// value reaches its limit. It ends when the value has moved back by a tenth of the
// limit, so that small changes do not switch it on and off.
type Meter struct {
	Name         string // Disk, Memory or Queue
	Medium, High int64  // limits
	Falling      bool   // low values mean pressure, as for free disk space

	level Level
}

// Resource is the value and the level of a resource at one moment.
type Resource struct {
	Name     string `json:"name"`
	Value    int64  `json:"value"` // free bytes (disk), used bytes (memory), messages (queue); negative if unknown
	Medium   int64  `json:"medium"`
	High     int64  `json:"high"`
	Level    Level  `json:"level"`
	Headroom int64  `json:"headroom"` // distance to the limit of the next level; 0 at high
}

// Read takes a new value and returns the resulting level. An unknown value, which is
// negative, means no pressure.
func (m *Meter) Read(value int64) Resource {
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

// reaches reports whether the value has reached the limit, or is within the margin
// before it.
func (m *Meter) reaches(value, limit, margin int64) bool {
	if m.Falling {
		return value < limit+margin
	}
	return value >= limit-margin
}

func (m *Meter) distance(value, limit int64) int64 {
	if m.Falling {
		return max(0, value-limit)
	}
	return max(0, limit-value)
}

// Pressure is the back pressure of one member. Its level is the highest one of its
// resources.
type Pressure struct {
	Level     Level      `json:"level"`
	Resources []Resource `json:"resources"`
}

// PressureOf returns the pressure that results from the given resources.
func PressureOf(rs ...Resource) Pressure {
	p := Pressure{Resources: rs}
	for _, r := range rs {
		p.Level = max(p.Level, r.Level)
	}
	return p
}

// Worst returns the first resource that has the level of the member. It returns
// false if that is Normal.
func (p Pressure) Worst() (r Resource, ok bool) {
	i := slices.IndexFunc(p.Resources, func(r Resource) bool { return r.Level == p.Level })
	if p.Level == Normal || i < 0 {
		return Resource{}, false
	}
	return p.Resources[i], true
}

// Reason describes the worst resource for an operator. It is empty at Normal.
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
