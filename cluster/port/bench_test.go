package port_test

import (
	"io"
	"syscall"
	"testing"
	"time"

	"mailraft/cluster/port"
	"mailraft/cluster/port/porttest"
)

// BenchmarkWrite sends frames of typical message content sizes and reports the
// combined CPU time of sender and receiver.
func BenchmarkWrite(b *testing.B) {
	for name, size := range map[string]int{"2KB": 2 << 10, "20KB": 20 << 10, "64KB": 64 << 10} {
		b.Run(name, func(b *testing.B) { benchmarkWrite(b, size) })
	}
}

func benchmarkWrite(b *testing.B, size int) {
	boundary := porttest.New(b, "bench")
	here, there := boundary.Open(1), boundary.Open(2)
	l := there.Listener(port.Content)
	defer l.Close()
	received := make(chan int64)
	go func() {
		c, err := l.Accept()
		if err != nil {
			received <- 0
			return
		}
		defer c.Close()
		n, _ := io.CopyBuffer(io.Discard, struct{ io.Reader }{c}, make([]byte, 64<<10)) // an error shows up as a short n
		received <- n
	}()
	c, err := dial(here, there, port.Content)
	if err != nil {
		b.Fatal(err)
	}
	frame := make([]byte, size)
	b.SetBytes(int64(size))
	cpu := cpuTime()
	for b.Loop() {
		if _, err := c.Write(frame); err != nil {
			b.Fatal(err)
		}
	}
	c.Close()
	if n := <-received; n != int64(b.N)*int64(size) {
		b.Fatalf("received %d bytes of %d frames", n, b.N)
	}
	b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/float64(b.N), "cpu-us/frame")
}

// cpuTime returns the CPU time used by this process so far.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
