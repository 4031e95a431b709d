package status

import (
	"math"
	"runtime"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// Sample eight times as often as by default, which measures a 10 MB heap to
// within about 1 MB.
func init() { runtime.MemProfileRate = 64 << 10 }

var ownHeap = prometheus.NewGaugeFunc(
	prometheus.GaugeOpts{Name: "test_own_heap_bytes", Help: "Live heap, excluding Pebble's memtables and block caches."}, measureOwnHeap)

// measureOwnHeap sums the heap profile, which reflects a recent garbage
// collection.
func measureOwnHeap() (bytes float64) {
	var records []runtime.MemProfileRecord
	n, ok := runtime.MemProfile(nil, false)
	for !ok {
		records = make([]runtime.MemProfileRecord, n+100)
		n, ok = runtime.MemProfile(records, false)
	}

	for _, r := range records[:n] {
		if r.InUseObjects() == 0 || isPebbleBuffer(r.Stack()) {
			continue
		}
		// Scale up by the chance that an object of this size is sampled.
		size := float64(r.InUseBytes()) / float64(r.InUseObjects())
		bytes += float64(r.InUseBytes()) / (1 - math.Exp(-size/float64(runtime.MemProfileRate)))
	}
	return bytes
}

// isPebbleBuffer reports whether stack allocated a memtable or a cached block.
func isPebbleBuffer(stack []uintptr) bool {
	for frames := runtime.CallersFrames(stack); ; {
		frame, more := frames.Next()
		if strings.HasSuffix(frame.Function, "/internal/manual.New") {
			return true
		}
		if !more {
			return false
		}
	}
}
