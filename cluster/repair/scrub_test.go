package repair

import (
	"testing"
	"testing/synctest"
)

// A pass ends with the segment that was the newest when it began. Otherwise it might
// never end if mail arrives faster than it is checked.
func TestScrubPassEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk(t, 0)
		for n := range 4 { // each process creates a segment
			r, stop := d.open()
			store(t, r.Content, contentID(n))
			stop()
		}
		r, stop := d.open()
		defer stop()
		for last, next := range map[uint32]uint32{1: 2, 3: 4, 9: 5} {
			r.scrub.updateRow(func(r *savedScrub) { *r = savedScrub{Pass: 1, Last: last} })
			if err := r.scrub.readAll(); err != nil {
				t.Fatal(err)
			}
			if at := r.scrub.row(); at.Segment != next || at.Done == 0 {
				t.Errorf("a pass up to segment %d ended at %+v", last, at)
			}
		}
	})
}
