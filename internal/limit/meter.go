package limit

import (
	"sync"
	"time"
)

// meterSeconds is the time over which a Meter measures.
const meterSeconds = 10

// Meter measures how often something happens at present, such as deliveries per second, for the status
// that administrators see. It keeps one count for each of the last seconds. The zero Meter is ready for use.
type Meter struct {
	mu     sync.Mutex
	second int64                 // Unix time of the newest count
	counts [meterSeconds + 1]int // for each of the last seconds, at its Unix time modulo the length
}

// Add counts n events that happen now.
func (m *Meter) Add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	m.counts[m.second%int64(len(m.counts))] += n
}

// PerSecond returns the number of events per second, over the last ten complete seconds.
func (m *Meter) PerSecond() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance()
	sum := -m.counts[m.second%int64(len(m.counts))] // the current second is not complete
	for _, n := range m.counts {
		sum += n
	}
	return float64(sum) / meterSeconds
}

// advance moves the meter to the current second, and clears the counts that have become too old. If the
// clock was set back, it clears all counts. The caller holds mu.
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
