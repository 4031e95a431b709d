package content

import (
	"fmt"

	"mailraft/internal/mail"
)

// copier copies contents to a segment of its own. So old contents stay together, and
// appends do not wait. The copies are invisible until the segment is synced and has an
// index.
type copier struct {
	*Store
	file    *file // nil until the first copy
	entries []entry
	at      map[mail.ContentID]bool // contents that were copied
}

func newCopier(s *Store) *copier { return &copier{Store: s, at: map[mail.ContentID]bool{}} }

// copyContent copies one content. The reader verifies it.
func (c *copier) copyContent(id mail.ContentID) error {
	if c.at[id] {
		return nil
	}
	r, err := c.Open(id)
	if err != nil {
		return err
	}
	defer r.Close()
	if c.file == nil {
		if c.file, err = c.createFile(id); err != nil {
			return c.failUnlessFull(err)
		}
	}
	e := entry{Content: r.content, off: uint32(c.file.end)}
	es := make([]extent, 0, len(r.pieces))
	for i, p := range r.pieces {
		if err := r.loadPiece(i); err != nil {
			return err
		}
		r.loaded = -1 // writeRecord overwrites its header
		h := header{kind: p.kind, chunk: p.number, content: r.content}
		if p.kind == kindChunk {
			h.content = mail.Content{ID: id, Size: p.start}
		}
		es = append(es, extent{c.file.number, uint32(c.file.end), p.length})
		if err := c.writeRecord(h, r.buf); err != nil {
			return err
		}
	}
	if e.isLarge() {
		e.off = uint32(c.file.end)
		b := newBuffer(len(es) * extentLen)
		defer b.free()
		b.b = appendExtents(b.b, es)
		if err := c.writeRecord(header{kind: kindEnd, chunk: uint32(len(es)), content: r.content}, b); err != nil {
			return err
		}
	}
	c.entries = append(c.entries, e)
	c.at[id] = true
	return nil
}

func (c *copier) writeRecord(h header, b *buffer) error {
	h.length, h.dataSum = uint32(len(b.data())), checksum(b.data())
	h.encode(b.b, c.file.marker, uint32(c.file.end))
	return c.failUnlessFull(c.file.write(b.b))
}

// failUnlessFull stops the store after an error, unless the disk is full. It returns err.
func (c *copier) failUnlessFull(err error) error {
	if err != nil && !isDiskFull(err) {
		c.fail(err)
	}
	return err
}

// seal syncs the copies and makes them valid. This is their commit point.
func (c *copier) seal() error {
	if c.file == nil || len(c.entries) == 0 {
		return c.discard()
	}
	if err := c.file.sync(); err != nil {
		return c.failUnlessFull(err)
	}
	if err := c.file.f.Close(); err != nil {
		return c.failUnlessFull(fmt.Errorf("close segment %s: %w", c.file.segmentID, err))
	}
	g := newSegment(c.file.segmentID, c.file.end, c.entries)
	if err := c.saveIndex(g); err != nil {
		return c.failUnlessFull(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sealed = c.sealed.with(g)
	return nil
}

// discard deletes the unfinished segment.
func (c *copier) discard() error {
	if c.file == nil {
		return nil
	}
	c.file.f.Close()
	if err := c.FS.Remove(c.path(c.file.segmentID, segmentSuffix)); err != nil {
		return fmt.Errorf("remove unfinished segment: %w", err)
	}
	return nil
}
