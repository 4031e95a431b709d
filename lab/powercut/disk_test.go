package powercut

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"
)

func readAll(d *disk) []byte {
	b := make([]byte, d.size)
	d.read(b, 0)
	return b
}

func TestPowerCutKeepsOnlyFlushedData(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	lostAny, keptAny := false, false
	for range 200 {
		d := newDisk(4 * pageSize)
		flushed := bytes.Repeat([]byte{1}, 2*pageSize)
		d.write(flushed, 100) // three pages
		d.flush()
		durable := readAll(d)
		d.write(bytes.Repeat([]byte{2}, pageSize), pageSize)
		newest := readAll(d)
		after, _ := d.cutPower(rng, 0.5)
		got := readAll(after)
		for at := 0; at < len(got); at += pageSize {
			page := got[at : at+pageSize]
			if !bytes.Equal(page, durable[at:at+pageSize]) && !bytes.Equal(page, newest[at:at+pageSize]) {
				t.Fatalf("page at %d has neither its flushed nor its newest content", at)
			}
		}
		lostAny = lostAny || bytes.Equal(got, durable)
		keptAny = keptAny || bytes.Equal(got, newest)
	}
	if !lostAny || !keptAny {
		t.Errorf("unflushed data was lost: %v, kept: %v; want both in 200 power cuts", lostAny, keptAny)
	}
}

func TestDiskWithoutPowerAcknowledgesNothing(t *testing.T) {
	d := newDisk(pageSize)
	after, _ := d.cutPower(rand.New(rand.NewPCG(1, 1)), 1)
	if w, f := d.write([]byte("x"), 0), d.flush(); w != syscall.EIO || f != syscall.EIO {
		t.Errorf("write returned %v and flush %v, want EIO", w, f)
	}
	if w, f := after.write([]byte("x"), 0), after.flush(); w != 0 || f != 0 {
		t.Errorf("after the power is back, write returned %v and flush %v", w, f)
	}
}
