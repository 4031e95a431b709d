package content

import "fmt"

const (
	coalesceMax = 1 << 20   // bytes of small records that are written together
	directMin   = 64 << 10  // records of at least this size are written directly
	entriesMax  = 128 << 10 // contents in one segment; limits the memory for the open one
)

// appender writes the records of all uploads to the open segment, the file that is being filled. It
// takes all waiting requests, writes them, and syncs once. So many messages share the cost of a sync.
// An upload learns of its success only after that sync.
//
// A small content is one record (kindSmall). A large content is several chunk records and an end record, which
// lists the positions (extents) of the chunks. Only the last record of a content has a request.done, and
// gets an entry in the index. To "roll" is to close the open segment, so that the next record begins a new one.
//
// The appender runs in one goroutine, which owns its fields.
type appender struct {
	*Store
	file    *file // nil if no segment is open
	entries int   // contents in the open segment

	gather   []byte     // small records that are written next, at file.end
	gathered []appended // the requests of these records
	pending  []appended // contents that are written completely but not synced
}

// appended is a request whose record has got its offset in the segment. The index entry is valid only
// for the last record of a content.
type appended struct {
	request *request
	entry   entry
}

func (a *appender) run() {
	defer close(a.stopped)
	for batch := a.queue.take(nil); len(batch) > 0; batch = a.queue.take(batch) {
		a.writeBatch(batch)
	}
	a.rollSegment()
}

// writeBatch writes the records of the requests, and syncs once.
func (a *appender) writeBatch(batch []*request) {
	if a.Stopwatch != nil {
		a.Stopwatch.Start()
		defer a.Stopwatch.Stop()
	}
	for i, r := range batch {
		if r.roll {
			a.rollSegment()
			r.done(nil)
		} else {
			a.appendRecord(r)
		}
		batch[i] = nil
	}
	a.flushGathered()
	if len(a.pending) > 0 {
		a.syncPending()
	}
}

// appendRecord writes the record of r. Small records are gathered and written together.
func (a *appender) appendRecord(r *request) {
	n := r.recordLen()
	direct := n >= directMin
	if direct || len(a.gather)+n > coalesceMax {
		a.flushGathered()
	}
	if err := a.prepareFile(r, int64(n)); err != nil {
		a.failRequest(r, err)
		return
	}
	b, e := a.encodeRecord(r)
	a.gathered = append(a.gathered, appended{request: r, entry: e})
	if direct {
		a.writeRecords(b.b)
	} else {
		a.gather = append(a.gather, b.b...)
	}
	if r.header.kind == kindEnd {
		// encodeRecord has allocated this buffer. The buffers of other records are freed with their requests.
		b.free()
	}
}

// prepareFile opens a new segment if the record of r, with n bytes, does not fit into the
// open one. It returns an error if the upload has failed or was aborted.
func (a *appender) prepareFile(r *request, n int64) error {
	if a.file != nil {
		end := a.file.end + int64(len(a.gather))
		isFull := end+n > a.SegmentSize && end > segmentHeaderLen // an empty segment takes any record
		if isFull || a.entries >= entriesMax || a.isRollWanted() {
			a.rollSegment()
		}
	}

	// rollSegment may have failed to write an earlier chunk of this content.
	if err := a.failed(); err != nil {
		return err
	}
	if err := r.writer.failed(); err != nil {
		return err
	}
	if r.writer.aborted.Load() {
		return ErrClosed
	}

	if a.file != nil {
		return nil
	}
	f, err := a.createFile(r.writer.id)
	if err != nil {
		return a.failUnlessFull(err)
	}
	a.file = f
	a.entries = 0
	a.setOpenSegment(f.segmentID)
	return nil
}

// encodeRecord returns the record of r for the end of the file, and its index entry.
func (a *appender) encodeRecord(r *request) (*buffer, entry) {
	off := uint32(a.file.end) + uint32(len(a.gather))
	e := entry{Content: r.header.content, off: off}
	b := r.buf
	switch r.header.kind {
	case kindChunk:
		a.mu.Lock()
		r.writer.extents = append(r.writer.extents, extent{segment: a.file.number, off: off, length: uint32(len(b.data()))})
		a.mu.Unlock()
	case kindEnd:
		b = newBuffer(len(r.writer.extents) * extentLen)
		b.b = appendExtents(b.b, r.writer.extents)
		e.span = a.file.number - r.writer.extents[0].segment // how many segments earlier the content begins
	}
	r.header.length = uint32(len(b.data()))
	r.header.dataSum = checksum(b.data())
	r.header.synced = uint32(a.file.synced) // lets recovery tell damage from an interrupted write
	r.header.encode(b.b, a.file.marker, off)
	if r.done != nil {
		a.entries++
	}
	return b, e
}

func (a *appender) flushGathered() {
	if len(a.gather) > 0 {
		a.writeRecords(a.gather)
		a.gather = a.gather[:0]
	}
}

// writeRecords writes b, the records of all gathered requests, to the end of the file. If
// the disk is full, only these requests fail, and the next records are written to the same
// place. Any other error stops the store.
func (a *appender) writeRecords(b []byte) {
	err := a.failed()
	if err == nil {
		err = a.failUnlessFull(a.file.write(b))
	}
	for _, p := range a.gathered {
		if err != nil {
			a.failRequest(p.request, err)
			continue
		}
		a.queue.free(p.request)
		a.records.Add(1)
		a.written.Add(int64(p.request.header.length) + headerLen)
		if p.request.done != nil {
			a.pending = append(a.pending, p)
		}
	}
	clear(a.gathered)
	a.gathered = a.gathered[:0]
}

// syncPending syncs the segment, and then tells the uploads of all pending contents the result. This
// sync is their commit point: after it, they survive a power failure.
func (a *appender) syncPending() {
	err := a.failed()
	if err == nil {
		if err = a.file.sync(); err != nil {
			a.fail(err)
		}
		a.syncs.Add(1)
	}
	if err == nil {
		a.publishContents(a.file.end, a.pending)
	}
	for _, p := range a.pending {
		if err != nil {
			a.failRequest(p.request, err)
		} else {
			p.request.done(nil)
		}
	}
	clear(a.pending)
	a.pending = a.pending[:0]
}

// failRequest reports that a record was not stored. The failure of a chunk is noted in its Writer,
// which returns the error later.
func (a *appender) failRequest(r *request, err error) {
	a.queue.free(r)
	if r.done == nil {
		r.writer.failure.CompareAndSwap(nil, &err)
		return
	}
	a.removeUpload(r.writer)
	r.done(fmt.Errorf("content %s: %w", r.writer.id, err))
}

// rollSegment closes the open segment. Everything in it is synced before the next segment
// begins, so that only the newest segment can end with incomplete records.
func (a *appender) rollSegment() {
	if a.file == nil {
		return
	}
	a.flushGathered()
	if a.file.synced < a.file.end || len(a.pending) > 0 {
		a.syncPending()
	}
	f := a.file
	a.file = nil
	if a.failed() == nil {
		if err := a.sealOpenSegment(f.segmentID, f.end); err != nil {
			a.fail(err)
		}
	}
	if err := f.f.Close(); err != nil && a.failed() == nil {
		a.fail(fmt.Errorf("close segment %s: %w", f.segmentID, err))
	}
}
