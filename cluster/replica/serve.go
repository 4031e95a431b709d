package replica

import (
	"errors"
	"fmt"
	"io"
	"net"

	"mailraft/internal/mail"
)

// servePulls is the server side of Replica.Pull. It handles a peer's PULL
// requests for stored content until the peer closes the connection. Requests
// are served one at a time, so a peer opens multiple connections to pull
// concurrently. If the content is missing or unreadable here, we respond with a
// NACK frame, which lets the peer try another member and still reuse the
// connection.
func (r *Replica) servePulls(conn net.Conn, dec *decoder) error {
	for {
		f, err := dec.next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read pull: %w", err)
		}
		if f.kind != kindPull {
			return fmt.Errorf("%w: expected a pull, got frame of kind %d", ErrProtocol, f.kind)
		}

		want := mail.Content{ID: f.id, Size: f.size, Sum: f.sum}
		err = r.sendContent(conn, want)
		if disk, ok := errors.AsType[diskError](err); ok {
			r.log.Warn("cannot send content to a peer", "content", want.ID, "error", disk.error)
			if errors.Is(err, ErrDamaged) {
				r.OnCorruption(want.ID, disk.error)
			}
			f := frame{kind: kindNack, id: want.ID, reason: nackReason(err)}
			_, err = conn.Write(f.append(nil))
		}
		if err != nil {
			return fmt.Errorf("send content %s: %w", want.ID, err)
		}
	}
}

// sendContent sends the requested content as a single PUT if it fits in one
// buffer, or else as BEGIN, DATA frames and END. It returns a diskError if the
// content is missing, unreadable or doesn't match want. Any other error comes
// from the connection. After a diskError, the caller sends a NACK, and the peer
// discards any frames it has received.
func (r *Replica) sendContent(conn net.Conn, want mail.Content) error {
	src, err := r.Disk.Open(want.ID)
	if err != nil {
		return diskError{err}
	}
	defer src.Close()
	c := src.Content()
	if c.Size != want.Size || c.Sum != want.Sum {
		return diskError{fmt.Errorf("%w: stored content has a different size or checksum", ErrNotFound)}
	}

	b := newLargeBuffer()
	defer b.release()
	begun := false
	for {
		// Like io.ReadFull, readFrom returns ErrUnexpectedEOF if the end of the
		// content only partly fills b.
		n, err := b.readFrom(src)
		isLast := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !isLast {
			return diskError{err}
		}

		if isLast && !begun {
			b.seal(frame{kind: kindPut, id: c.ID, sum: c.Sum, notAfter: c.NotAfter})
			return r.writeCounted(conn, b.frame())
		}

		if !begun {
			begun = true
			if err := r.writeCounted(conn, frame{kind: kindBegin, id: c.ID}.append(nil)); err != nil {
				return err
			}
		}
		if n > 0 {
			b.seal(frame{kind: kindData, id: c.ID})
			if err := r.writeCounted(conn, b.frame()); err != nil {
				return err
			}
		}
		if isLast {
			end := frame{kind: kindEnd, id: c.ID, size: c.Size, sum: c.Sum, notAfter: c.NotAfter}
			return r.writeCounted(conn, end.append(nil))
		}
	}
}

func (r *Replica) writeCounted(conn net.Conn, b []byte) error {
	n, err := conn.Write(b)
	r.count.sent.Add(int64(n))
	return err
}
