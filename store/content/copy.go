package content

import (
	"fmt"

	"mailraft/internal/mail"
)

// copier lets a sweep delete segment files that are mostly unused: it copies the few contents that are
// still needed to a new segment. That segment is not the one for new mail, so old contents stay
// together, and new mail does not wait. The copied contents are invisible until the segment is synced and has
// an index.
type copier struct {
	*Store
	file    *file // nil until the first copy
	entries []entry
	copied  map[mail.ContentID]bool // contents that were copied
}

func newCopier(s *Store) *copier { return &copier{Store: s, copied: map[mail.ContentID]bool{}} }

// copyContent copies one content, record by record. The reader verifies each record (a piece). A large content
// consists of chunks, so it also gets a new end record, which lists the new positions (extents) of the chunks.
func (c *copier) copyContent(id mail.ContentID) error {
	if c.copied[id] {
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
	extents := make([]extent, 0, len(r.pieces))
	for i, p := range r.pieces {
		if err := r.loadPiece(i); err != nil {
			return err
		}
		r.loaded = noPiece // writeRecord overwrites the header in the buffer of the reader
		h := header{kind: p.kind, chunk: p.number, content: r.content}
		if p.kind == kindChunk {
			h.content = mail.Content{ID: id, Size: p.start} // in a chunk, Size is its offset in the content
		}
		extents = append(extents, extent{segment: c.file.number, off: uint32(c.file.end), length: p.length})
		if err := c.writeRecord(h, r.buf); err != nil {
			return err
		}
	}

	if e.isLarge() {
		e.off = uint32(c.file.end)
		b := newBuffer(len(extents) * extentLen)
		defer b.free()
		b.b = appendExtents(b.b, extents)
		if err := c.writeRecord(header{kind: kindEnd, chunk: uint32(len(extents)), content: r.content}, b); err != nil {
			return err
		}
	}

	c.entries = append(c.entries, e)
	c.copied[id] = true
	return nil
}

func (c *copier) writeRecord(h header, b *buffer) error {
	h.length = uint32(len(b.data()))
	h.dataSum = checksum(b.data())
	h.encode(b.b, c.file.marker, uint32(c.file.end))
	return c.failUnlessFull(c.file.write(b.b))
}

// seal syncs the copied contents and makes look-ups use them. Only then may the old segments be deleted.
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
	seg := newSegment(c.file.segmentID, c.file.end, c.entries)
	if err := c.saveIndex(seg); err != nil {
		return c.failUnlessFull(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sealed = c.sealed.with(seg)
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
