package queue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"mailraft/cluster/replica"
	"mailraft/deliver"
	"mailraft/internal/mail"
)

// Open opens a message's content for delivery. It implements deliver.Source.
//
// If the local copy is missing or corrupt, Open first fetches the content from
// another member, which may block for up to a minute. If that fetch fails
// because of corruption, the error wraps deliver.ErrCorrupt.
func (q *Queue) Open(id mail.ContentID) (io.ReadSeekCloser, error) {
	r, err := q.Content.Open(id)
	if err == nil {
		return &checkedReader{ReadSeekCloser: r, handleCorruption: q.HandleCorruption}, nil
	}
	if !errors.Is(err, replica.ErrNotFound) && !errors.Is(err, replica.ErrDamaged) {
		return nil, fmt.Errorf("open content: %w", err)
	}
	if errors.Is(err, replica.ErrDamaged) {
		// The error identifies the corrupt copy. HandleCorruption discards it
		// and queues a background repair. This delivery can't wait for that, so
		// we also fetch the content below.
		q.HandleCorruption(err)
	}

	v := q.State.View()
	metadata, isUsedByMessage := v.LookupContent(id)
	v.Close()
	if !isUsedByMessage {
		return nil, fmt.Errorf("open content %s: %w", id, replica.ErrNotFound)
	}

	ctx, cancel := context.WithTimeout(q.ctx, time.Minute)
	defer cancel()
	if err := q.Replica.Pull(ctx, metadata); err != nil {
		if errors.Is(err, replica.ErrDamaged) {
			err = fmt.Errorf("%w: %w", deliver.ErrCorrupt, err)
		}
		return nil, fmt.Errorf("fetch content %s: %w", id, err)
	}

	r, err = q.Content.Open(id)
	if err != nil {
		return nil, fmt.Errorf("open fetched content: %w", err)
	}
	return &checkedReader{ReadSeekCloser: r, handleCorruption: q.HandleCorruption}, nil
}

// checkedReader requests a fresh copy from another member when a read detects
// corruption. Open can't catch it all, because the data is only verified as
// it's read. The current delivery still fails, but a retry can use the repaired
// content.
type checkedReader struct {
	io.ReadSeekCloser
	handleCorruption func(error)
}

func (c *checkedReader) Read(p []byte) (int, error) {
	n, err := c.ReadSeekCloser.Read(p)
	if errors.Is(err, replica.ErrDamaged) {
		c.handleCorruption(err)
	}
	return n, err
}
