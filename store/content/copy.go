package content

import (
	"errors"
	"fmt"

	"mailraft/internal/mail"
)

// copier does the copying for compaction. When a segment holds only a few live
// (still needed) blobs, Store.Sweep uses a copier to move them to a new segment
// so that the old one can be deleted. Call copyContent for each blob, then
// either seal or discard.
//
// A copier writes its own segment rather than the one that receives uploads, so
// old blobs stay together and incoming mail isn't delayed. Lookups don't see
// the copies until seal succeeds.
type copier struct {
	*Store
	file    *segmentFile // destination segment; nil until the first copy
	entries []entry
	copied  map[mail.ContentID]bool // blobs already in file
}

func newCopier(s *Store) *copier { return &copier{Store: s, copied: map[mail.ContentID]bool{}} }

// copyContent copies a blob one record at a time, verifying each as it's read.
// A large blob also gets a new end record listing the new locations of its
// chunks.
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
		// The first blob's ID seeds the segment's marker.
		if c.file, err = c.createSegment(id); err != nil {
			return c.stopUnlessDiskFull(err)
		}
	}

	e := entry{Content: r.content, off: uint32(c.file.end)}
	// Copy the records that hold data (r.parts), and collect their new
	// locations in extents.
	extents := make([]extent, 0, len(r.parts))
	for i, p := range r.parts {
		if err := r.loadPart(i); err != nil {
			return err
		}
		r.loaded = noPart // writeRecord overwrites the header in r.buf, so r must not reuse it
		h := header{kind: p.kind, chunk: p.chunk, content: r.content}
		if p.kind == kindChunk {
			h.content = mail.Content{ID: id, Size: p.start} // a chunk's Size is its offset within the blob
		}
		extents = append(extents, extent{segment: c.file.number, off: uint32(c.file.end), length: p.length})
		if err := c.writeRecord(h, r.buf); err != nil {
			return err
		}
	}

	// A large blob's index entry points to its end record, whose header holds
	// the number of chunks.
	if e.isLarge() {
		e.off = uint32(c.file.end)
		b := newBuffer(len(extents) * extentLen)
		defer b.free()
		b.record = appendExtents(b.record, extents)
		if err := c.writeRecord(header{kind: kindEnd, chunk: uint32(len(extents)), content: r.content}, b); err != nil {
			return err
		}
	}

	c.entries = append(c.entries, e)
	c.copied[id] = true
	return nil
}

// writeRecord appends a record with header h and b's data to the new segment.
// It encodes h into the space reserved at the start of b.record. A write error
// stops the whole store, unless the disk is merely full.
func (c *copier) writeRecord(h header, b *buffer) error {
	h.length = uint32(len(b.data()))
	h.dataSum = checksum(b.data())
	h.encode(b.record, c.file.marker, uint32(c.file.end))
	return c.stopUnlessDiskFull(c.file.write(b.record))
}

// seal syncs and indexes the new segment, and makes it visible to lookups. The
// source segments must not be deleted until it succeeds.
func (c *copier) seal() error {
	if c.file == nil || len(c.entries) == 0 {
		return c.discard()
	}
	if err := c.file.sync(); err != nil {
		return errors.Join(c.stopUnlessDiskFull(err), c.discard())
	}
	if err := c.file.f.Close(); err != nil {
		return c.stopUnlessDiskFull(fmt.Errorf("close segment %s: %w", c.file.segmentID, err))
	}
	seg := newSegment(c.file.segmentID, c.file.end, c.entries)
	if err := c.saveIndex(seg); err != nil {
		return c.stopUnlessDiskFull(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sealed = c.sealed.with(seg)
	return nil
}

// discard deletes the unfinished segment, if there is one.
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
