package queue

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"mailraft/cluster/replica"
	"mailraft/deliver"
)

// A corrupt local copy doesn't mean that the message is bad, since other
// members have intact copies. Reporting it as deliver.ErrCorrupt would set the
// message aside after a few attempts.
func TestCorruptLocalCopyIsNotBlamedOnMessage(t *testing.T) {
	refetched := false
	r := &checkedReader{ReadSeekCloser: corruptReader{}, handleCorruption: func(error) { refetched = true }}
	_, err := r.Read(make([]byte, 1))
	if !refetched {
		t.Error("content wasn't refetched")
	}
	if !errors.Is(err, replica.ErrDamaged) || errors.Is(err, deliver.ErrCorrupt) {
		t.Errorf("%v", err)
	}
}

type corruptReader struct{ io.ReadSeekCloser }

func (corruptReader) Read([]byte) (int, error) {
	return 0, fmt.Errorf("record 7: %w", replica.ErrDamaged)
}
