package leader

import (
	"iter"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
	"mailraft/store/state"
)

// newFailingPair returns a cluster in which DB1 has failed over from copy a to
// copy b, and b has since died too.
func newFailingPair(t *testing.T) *admintest.Boundary {
	b := admintest.New(t)
	second := tables.Copy{Name: "b", Addr: "lmtp://b.example.test:24"}
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB1", Copies: []tables.Copy{second}})
	b.SetHealth("DB1", "a", false)
	b.SetHealth("DB1", "b", true)
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, Auto: true, Term: 1})
	b.SetHealth("DB1", "b", false)
	return b
}

// backwardCounter counts the rows read by reverse scans, which is how events are read.
type backwardCounter struct {
	state.Reader
	rows *int
}

func (r backwardCounter) ScanBack(lower, upper []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		for k, v := range r.Reader.ScanBack(lower, upper) {
			*r.rows++
			if !yield(k, v) {
				return
			}
		}
	}
}

// countScannedRows returns how many rows the leader scans to describe DB1.
func countScannedRows(b *admintest.Boundary) (rows int) {
	v := b.View()
	defer v.Close()
	v.Reader = backwardCounter{Reader: v.Reader, rows: &rows}
	d, _ := v.Database("DB1")
	databaseOf(v, d, b.Now)
	return rows
}

func TestDeadCopyCostDoesNotGrowWithEventCount(t *testing.T) {
	b := newFailingPair(t)
	before := countScannedRows(b)
	for range 10 { // each change is an event
		b.SetHealth("DB1", "a", true)
		b.SetHealth("DB1", "a", false)
	}
	if after := countScannedRows(b); after > before {
		t.Errorf("read %d rows after the events, and %d before", after, before)
	}
}
