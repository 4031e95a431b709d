package repair

import (
	"bytes"
	"testing"
	"testing/synctest"
)

// Content is absent although nothing is marked as lost, and only the accepted bytes can supply it.
func TestSupply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stop := newDisk(t, 3).open()
		defer stop()
		store(t, r.Content, contentID(1))
		absent := r.ListAbsent()
		if len(absent) != 2 {
			t.Fatalf("absent: %v", absent)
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
		if absent := r.ListAbsent(); len(absent) != 0 {
			t.Errorf("still absent: %v", absent)
		}
	})
}
