package repair

import (
	"bytes"
	"testing"
	"testing/synctest"
)

// Missing content can be supplied even if it isn't marked as lost, but only
// with the exact bytes that were originally accepted.
func TestSupply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 3).open()
		defer stop()
		store(t, r.Content, contentID(1))
		absent := r.ListMissing()
		if len(absent) != 2 {
			t.Fatalf("got missing content %v", absent)
		}
		for id, c := range absent {
			right := body(c)
			for _, wrong := range [][]byte{nil, bytes.ToUpper(right), append(body(c), 'x')} {
				if r.Supply(id, bytes.NewReader(wrong)) == nil {
					t.Errorf("%q was stored as the content of %s", wrong, id)
				}
			}
			for range 2 {
				if err := r.Supply(id, bytes.NewReader(right)); err != nil {
					t.Error(err)
				}
			}
		}
		if absent := r.ListMissing(); len(absent) != 0 {
			t.Errorf("still missing: %v", absent)
		}
	})
}
