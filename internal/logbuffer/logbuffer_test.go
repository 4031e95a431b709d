package logbuffer

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// reader simulates a slow log consumer. Each write blocks until resumed is
// closed, and takes half a second.
type reader struct {
	resumed chan struct{}
	text    strings.Builder
}

func (r *reader) Write(p []byte) (int, error) {
	<-r.resumed
	time.Sleep(time.Second / 2)
	return r.text.Write(p)
}

func TestStalledReaderLosesOnlyCountedLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{resumed: make(chan struct{})}
		b := &Buffer{out: r}
		b.Use(func(lines int) { fmt.Fprintf(b, "dropped %d\n", lines) })
		io.WriteString(b, "first\n")
		synctest.Wait()
		line := strings.Repeat("x", 1023) + "\n"
		for range maxPending/len(line) + 7 {
			io.WriteString(b, line)
		}
		if b.Dropped() != 7 || b.Check() == nil {
			t.Errorf("dropped %d lines, want 7; fault: %v", b.Dropped(), b.Check())
		}

		close(r.resumed)
		time.Sleep(time.Minute)
		b.Close()
		if r.text.String() != "first\n"+strings.Repeat(line, maxPending/len(line))+"dropped 7\n" {
			t.Errorf("the reader got %d bytes, but not all queued lines and then the number of dropped ones", r.text.Len())
		}
		time.Sleep(faultWindow)
		if err := b.Check(); err != nil {
			t.Errorf("the fault stays: %v", err)
		}
	})
}

func TestCloseWritesTheLastLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{resumed: make(chan struct{})}
		close(r.resumed)
		b := &Buffer{out: r}
		io.WriteString(b, "stopping\n")
		synctest.Wait()
		io.WriteString(b, "fatal error\n")
		b.Close()
		if got := r.text.String(); got != "stopping\nfatal error\n" || b.Check() != nil {
			t.Errorf("the reader got %q; fault: %v", got, b.Check())
		}
	})
}

func TestCloseDoesNotWaitForAStalledReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{resumed: make(chan struct{})}
		b := &Buffer{out: r}
		io.WriteString(b, "fatal error\n")
		b.Close() // synctest reports a deadlock if this does not return
		close(r.resumed)
		b.Close()
	})
}
