package limit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMeterMeasuresTheLastTenSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		expect := func(when string, want float64) {
			t.Helper()
			if got := m.PerSecond(); got != want {
				t.Errorf("%s: %v events per second, want %v", when, got, want)
			}
		}
		expect("without events", 0)
		m.Add(5)
		expect("in the same second", 0)
		time.Sleep(time.Second)
		expect("after a second", 0.5)
		for range 20 {
			m.Add(3)
			time.Sleep(time.Second)
		}
		expect("with three events in each second", 3)
		time.Sleep(9 * time.Second)
		expect("nine seconds after the last event", 0.3)
		time.Sleep(time.Second)
		expect("ten seconds after the last event", 0)
		m.Add(1)
		time.Sleep(time.Hour)
		expect("after an hour", 0)
	})
}
