package limit

import (
	"encoding/binary"
	"net/netip"
	"runtime"
	"testing"
	"time"
)

// host returns a prefix containing a single IPv4 address.
func host(i uint32) netip.Prefix {
	var b [4]byte
	binary.BigEndian.PutUint32(b[:], i)
	return netip.PrefixFrom(netip.AddrFrom4(b), 32)
}

func TestParseRate(t *testing.T) {
	for text, want := range map[string]Rate{
		"none": {}, "600/1m": {600, time.Minute}, "10/s": {10, time.Second}, "5/2h": {5, 2 * time.Hour}, "1/d": {1, 24 * time.Hour},
	} {
		got, err := ParseRate(text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
		}
		if got != want {
			t.Errorf("%s: got %v, want %v", text, got, want)
		}
	}
	for _, text := range []string{"", "5", "5/", "/1m", "0/1m", "-1/1m", "5/0s", "5/x", "1.5/1m", "5/1m/1m"} {
		if got, err := ParseRate(text); err == nil {
			t.Errorf("%q was parsed as %v", text, got)
		}
	}
}

func TestEachNetworkHasItsOwnBucket(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := New(Rate{6, time.Minute})
	for _, step := range []struct {
		after time.Duration
		host  uint32
		want  int // of ten attempts
	}{
		{0, 1, 6},
		{0, 2, 6},
		{25 * time.Second, 1, 2},
		{time.Hour, 1, 6},
	} {
		now = now.Add(step.after)
		allowed := 0
		for range 10 {
			if l.Allow(host(step.host), now) {
				allowed++
			}
		}
		if allowed != step.want {
			t.Errorf("host %d, %v later: %d attempts were allowed, want %d", step.host, step.after, allowed, step.want)
		}
	}
	if n := len(l.networks); n != 1 {
		t.Errorf("tracking %d networks after an hour, want 1", n)
	}
}

func TestOverdrawnBucketIsKeptUntilItHasRefilled(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := New(Rate{Count: 2, Per: time.Minute})
	for range 4 {
		l.Delay(host(1), now, time.Minute)
	}

	now = now.Add(time.Minute)
	l.Allow(host(2), now) // evicts idle networks
	if l.Allow(host(1), now) {
		t.Error("the network got a token as soon as its overdraft was repaid")
	}
}

func TestZeroRateAllowsEverything(t *testing.T) {
	l := New(Rate{})
	for i := range uint32(1000) {
		if !l.Allow(host(i%2), time.Unix(1e9, 0)) {
			t.Fatal("an attempt was rejected")
		}
	}
	if n := len(l.networks); n != 0 {
		t.Errorf("tracking %d networks, want 0", n)
	}
}

// A client must remain rate-limited while 400,000 other networks fill the
// limiter's memory.
func TestMemoryIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}

	heapSize := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := heapSize()
	now := time.Unix(1e9, 0)
	l := New(Rate{100, time.Hour})
	persistent, allowed := host(1<<31), 0
	for i := range uint32(400_000) {
		if i%1000 == 0 && l.Allow(persistent, now) {
			allowed++
		}
		l.Allow(host(i), now)
	}
	if n := len(l.networks); n > MaxNetworks {
		t.Errorf("tracking %d networks, want at most %d", n, MaxNetworks)
	}
	if size := heapSize() - before; size > 600*MaxNetworks {
		t.Errorf("%d networks use %d bytes, want at most 600 each", len(l.networks), size)
	}
	if allowed != 100 {
		t.Errorf("the persistent client was allowed %d times, want 100", allowed)
	}
	l.Allow(persistent, now.Add(time.Hour))
	if n := len(l.networks); n != 1 {
		t.Errorf("tracking %d networks after an hour, want 1", n)
	}
}
