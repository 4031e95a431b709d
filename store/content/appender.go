package content

import "fmt"

const (
	maxCoalesce        = 1 << 20   // maximum bytes of small records combined into one write
	minDirect          = 64 << 10  // records of this many bytes or more bypass the write buffer
	maxBlobsPerSegment = 128 << 10 // blobs per segment; bounds the open segment's in-memory index
)

// appender writes uploaded blobs to disk using group commit. It takes every
// queued request, appends the records to the open segment and syncs once, so
// that concurrent uploads share the cost of the sync. An upload is only
// acknowledged after that sync.
//
// Of a blob's requests, only the last has a done callback and produces an index
// entry.
//
// A full disk only fails the affected uploads. Any other write error, or a
// failed sync, stops the whole store (Store.fail), and every later upload fails
// too.
//
// The appender runs in a single goroutine, which owns its fields.
type appender struct {
	*Store
	file      *segmentFile // the open segment, or nil
	blobCount int

	writeBuf  []byte           // small records waiting to be written at file.end
	unwritten []appendedRecord // requests whose records will go out in the next write
	unsynced  []appendedRecord // last requests of blobs that are fully written but not yet synced
}

// appendedRecord is a request whose record has been assigned an offset in the
// segment. entry is its index entry, which is only used for a blob's last
// record.
type appendedRecord struct {
	request *request
	entry   entry
}

// run processes requests until the queue is closed and drained, then seals the
// open segment.
func (a *appender) run() {
	defer close(a.stopped)
	for batch := a.queue.take(nil); len(batch) > 0; batch = a.queue.take(batch) {
		a.writeBatch(batch)
	}
	a.rollSegment()
}

// writeBatch writes the records in batch and commits the completed blobs with a
// shared sync. If the batch completes no blob, its chunks are left for a later
// sync.
func (a *appender) writeBatch(batch []*request) {
	if a.Stopwatch != nil {
		a.Stopwatch.Start()
		defer a.Stopwatch.Stop()
	}
	for i, r := range batch {
		if r.roll {
			a.rollSegment()
		}
		if r.writer == nil {
			// If the roll failed, the store has stopped, so there's no error to
			// report here.
			r.done(nil)
		} else {
			a.appendRecord(r)
		}
		batch[i] = nil
	}
	a.flushWriteBuf()
	if len(a.unsynced) == 0 {
		return
	}

	if a.failed() == nil {
		_ = a.stopUnlessDiskFull(a.file.pad(a.SegmentSize)) // the records don't need the padding to fit
	}
	a.syncAndAcknowledge()
}

// appendRecord adds r's record to the open segment. Small records are buffered
// so that they can be written together.
func (a *appender) appendRecord(r *request) {
	n := r.recordLen()
	direct := n >= minDirect
	if direct || len(a.writeBuf)+n > maxCoalesce {
		a.flushWriteBuf()
	}
	if err := a.prepareFile(r, int64(n)); err != nil {
		a.failRequest(r, err)
		return
	}
	b, e := a.encodeRecord(r)
	a.unwritten = append(a.unwritten, appendedRecord{request: r, entry: e})
	if direct {
		a.writeRecords(b.record)
	} else {
		a.writeBuf = append(a.writeBuf, b.record...)
	}
	if r.header.kind == kindEnd {
		// encodeRecord allocated this buffer. Other records use the request's
		// buffer, which queue.freeBuffer releases.
		b.free()
	}
}

// prepareFile ensures that a segment is open and has space for r's n-byte
// record. It starts a new segment if the current one is full, or if
// Store.Invalidate has requested one.
//
// It returns an error if the store or the upload has failed, or the upload has
// ended. An end record is therefore only written if all of its chunks were
// placed, and they aren't moved afterward.
func (a *appender) prepareFile(r *request, n int64) error {
	if a.file != nil {
		end := a.file.end + int64(len(a.writeBuf))
		isFull := end+n > a.SegmentSize && end > segmentHeaderLen // an empty segment accepts a record of any size
		if isFull || a.blobCount >= maxBlobsPerSegment || a.isRollWanted() {
			a.rollSegment()
		}
	}

	// Check for failures only after rolling. Rolling flushes writeBuf, and that
	// write may have failed for an earlier chunk of this blob.
	if err := a.failed(); err != nil {
		return err
	}
	if err := r.writer.failed(); err != nil {
		return err
	}
	if r.writer.aborted.Load() || r.writer.hasEndRecord {
		return ErrClosed
	}

	if a.file != nil {
		return nil
	}
	// The blob's ID is only used to derive the segment's marker.
	f, err := a.createSegment(r.writer.id)
	if err != nil {
		return a.stopUnlessDiskFull(err)
	}
	a.file = f
	a.blobCount = 0
	a.setOpenSegment(f.segmentID)
	return nil
}

// encodeRecord encodes r's record for the next free offset in the segment, and
// returns it with its index entry. For a chunk, it also adds the location to
// the Writer's extents, under a.mu because sweeps read them. Only the appender
// modifies them, so it can read them without the lock.
func (a *appender) encodeRecord(r *request) (*buffer, entry) {
	off := uint32(a.file.end) + uint32(len(a.writeBuf))
	e := entry{Content: r.header.content, off: off}
	b := r.buf

	switch r.header.kind {
	case kindChunk:
		x := extent{segment: a.file.number, off: off, length: uint32(len(b.data()))}
		a.mu.Lock()
		if int(r.header.chunk) < len(r.writer.extents) { // a sweep is moving it
			r.writer.extents[r.header.chunk] = x
		} else {
			r.writer.extents = append(r.writer.extents, x)
		}
		a.mu.Unlock()
	case kindEnd:
		// An end record's data is the list of chunk locations. Only now that
		// all the chunks have been placed is the list complete.
		b = newBuffer(len(r.writer.extents) * extentLen)
		b.record = appendExtents(b.record, r.writer.extents)
		e.segmentsBack = a.file.number - oldestSegment(r.writer.extents)
		r.writer.hasEndRecord = true
	}

	r.header.length = uint32(len(b.data()))
	r.header.dataSum = checksum(b.data())
	r.header.syncedEnd = uint32(a.file.syncedEnd) // lets recovery distinguish corruption from a torn write
	r.header.encode(b.record, a.file.marker, off)

	// Count each blob once, at its last record.
	if r.done != nil {
		a.blobCount++
	}
	return b, e
}

// flushWriteBuf writes any buffered records to the segment, without syncing.
func (a *appender) flushWriteBuf() {
	if len(a.writeBuf) > 0 {
		a.writeRecords(a.writeBuf)
		a.writeBuf = a.writeBuf[:0]
	}
}

// writeRecords appends b, which holds the records for a.unwritten, to the open
// segment. If the disk is full, those requests fail and the next write reuses
// the offset.
func (a *appender) writeRecords(b []byte) {
	err := a.failed()
	if err == nil {
		err = a.stopUnlessDiskFull(a.file.write(b))
	}
	for _, p := range a.unwritten {
		if err != nil {
			a.failRequest(p.request, err)
			continue
		}
		a.queue.freeBuffer(p.request)
		a.recordsWritten.Add(1)
		a.bytesWritten.Add(int64(p.request.header.length) + headerLen)
		if p.request.done != nil {
			a.unsynced = append(a.unsynced, p)
		}
	}
	clear(a.unwritten)
	a.unwritten = a.unwritten[:0]
}

// syncAndAcknowledge syncs the segment, makes the blobs visible to lookups and
// reports the result to each upload in a.unsynced. This is the commit point:
// after a successful sync, the blobs will survive a power failure.
func (a *appender) syncAndAcknowledge() {
	err := a.failed()
	if err == nil {
		if err = a.file.sync(); err != nil {
			a.fail(err)
		}
		a.syncs.Add(1)
	}
	if err == nil {
		a.publishContents(a.file.end, a.unsynced)
	}
	for _, p := range a.unsynced {
		if err != nil {
			a.failRequest(p.request, err)
		} else {
			p.request.done(nil)
		}
	}
	clear(a.unsynced)
	a.unsynced = a.unsynced[:0]
}

// failRequest reports that r's record wasn't stored. Chunks have no callback,
// so their error is saved in the Writer and returned by a later Write or
// Commit.
func (a *appender) failRequest(r *request, err error) {
	a.queue.freeBuffer(r)
	if r.done == nil {
		r.writer.failure.CompareAndSwap(nil, &err)
		return
	}
	a.removeUpload(r.writer)
	r.done(fmt.Errorf("content %s: %w", r.writer.id, err))
}

// rollSegment seals and closes the open segment, so that the next record starts
// a new one. It syncs the segment first, because recovery assumes that only the
// newest segment can end in a torn write.
func (a *appender) rollSegment() {
	if a.file == nil {
		return
	}
	a.flushWriteBuf()
	if a.file.syncedEnd < a.file.end || len(a.unsynced) > 0 {
		a.syncAndAcknowledge()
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
