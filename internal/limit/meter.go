package limit

import (
	"sync"
	"time"
)

// meterSeconds is the length of a Meter's sliding window.
const meterSeconds = 10

// Meter measures the current rate of an event, such as deliveries per second,
// over a sliding window. The zero value is ready to use, and a Meter is safe
// for concurrent use.
type Meter struct {
	mu     sync.Mutex
	second int64                 // Unix time, in seconds, of the newest element of counts
	counts [meterSeconds + 1]int // ring buffer indexed by Unix time; the extra element is the current second
}

// Add records n events at the current time.
func (m *Meter) Add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	m.counts[m.second%int64(len(m.counts))] += n
}

// PerSecond returns the average event rate over the last ten complete seconds.
func (m *Meter) PerSecond() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	sum := -m.counts[m.second%int64(len(m.counts))] // exclude the current, partial second
	for _, n := range m.counts {
		sum += n
	}
	return float64(sum) / meterSeconds
}

// advance moves the window up to the current second, clearing expired counts.
// If the clock has gone backward, it clears them all. m.mu must be held.
func (m *Meter) advance() {
	now := time.Now().Unix()
	if now < m.second || now-m.second > int64(len(m.counts)) {
		clear(m.counts[:])
		m.second = now
	}
	for m.second < now {
		m.second++
		m.counts[m.second%int64(len(m.counts))] = 0
	}
}
