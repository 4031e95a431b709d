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

// Open opens the content of a message for delivery. It implements deliver.Source. Several members have the content, so a bad disk
// need not stop the delivery. If the content is missing or damaged here, Open fetches it from another member first.
func (q *Queue) Open(id mail.ContentID) (io.ReadSeekCloser, error) {
	r, err := q.Content.Open(id)
	if err == nil {
		return &checkedReader{ReadSeekCloser: r, refetch: q.Refetch}, nil
	}
	if !errors.Is(err, replica.ErrNotFound) && !errors.Is(err, replica.ErrDamaged) {
		return nil, fmt.Errorf("open content: %w", err)
	}
	if errors.Is(err, replica.ErrDamaged) {
		q.Refetch(err)
	}

	v := q.State.View()
	want, ok := v.HasContent(id)
	v.Close()
	if !ok {
		return nil, fmt.Errorf("open content %s: %w", id, replica.ErrNotFound)
	}

	ctx, cancel := context.WithTimeout(q.ctx, time.Minute)
	defer cancel()
	if err := q.Replica.Pull(ctx, want); err != nil {
		if errors.Is(err, replica.ErrDamaged) {
			err = fmt.Errorf("%w: %w", deliver.ErrDamaged, err)
		}
		return nil, fmt.Errorf("fetch content %s: %w", id, err)
	}

	r, err = q.Content.Open(id)
	if err != nil {
		return nil, fmt.Errorf("open fetched content: %w", err)
	}
	return &checkedReader{ReadSeekCloser: r, refetch: q.Refetch}, nil
}

// checkedReader reads a stored content. If it finds damage, it has the content
// fetched again from another member. The delivery fails, but the next attempt reads
// the intact content.
type checkedReader struct {
	io.ReadSeekCloser
	refetch func(error)
}

func (c *checkedReader) Read(p []byte) (int, error) {
	n, err := c.ReadSeekCloser.Read(p)
	if errors.Is(err, replica.ErrDamaged) {
		c.refetch(err)
	}
	return n, err
}
