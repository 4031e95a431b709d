package content

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
)

// This file implements scrubbing: reading stored blobs to detect corruption
// while other members still have an intact copy. A running member calls
// VerifySegment, after RollAndWait has sealed the open segment. Check is the
// offline equivalent for a stopped member. It needn't roll, because Open loads
// every existing segment as sealed.

// VerifySegment verifies the blobs in one sealed segment, and calls bad for
// each corrupt one. It picks the first segment whose number is at least from,
// and returns the value of from for the next call, or 0 if there was no such
// segment. To verify the whole store, start at 1 and repeat until next is 0. An
// error means that some blobs weren't verified, but next is still valid and the
// caller can continue.
//
// wait lets the caller throttle disk reads. It is called with each blob's size
// in bytes before the blob is read. If it returns false, VerifySegment stops
// with ErrClosed.
func (s *Store) VerifySegment(
	from uint32, wait func(size int64) bool, bad func(mail.Content, error),
) (next uint32, err error) {
	s.mu.RLock()
	sealed := s.sealed // immutable, so safe to use after unlocking
	s.mu.RUnlock()
	i := slices.IndexFunc(sealed.segments, func(seg *segment) bool { return seg.number >= from })
	if i < 0 {
		return 0, nil
	}
	seg := sealed.segments[i]
	indexCache := blockCache{}
	scratch := make([]byte, headerLen+maxChunk)
	f, err := s.FS.Open(s.path(seg.segmentID, segmentSuffix))
	if err == nil {
		defer f.Close()
	} else {
		f = nil // skip isIntact; Verify reopens the file and reports any error
	}

	var skipped error // first error that kept a blob from being verified
	err = s.eachEntry(seg, indexCache, func(e entry) error {
		if !wait(e.Size) {
			return ErrClosed
		}
		if f != nil && isIntact(f, seg.segmentID, e, scratch) {
			return nil
		}
		// The quick check was inconclusive, so read the blob the normal way.
		// Readers only use a blob's newest instance, so corruption in an older
		// one is harmless and we skip it.
		ok, err := s.isNewestInstance(e, seg.number, indexCache)
		if err == nil && ok {
			err = s.Verify(e.ID)
		}
		switch {
		case errors.Is(err, ErrDamaged):
			bad(e.Content, err)
		case !errors.Is(err, ErrNotFound): // ignore blobs that were deleted concurrently
			skipped = cmp.Or(skipped, err)
		}
		return nil
	})
	if err = cmp.Or(err, skipped); err != nil {
		return seg.number + 1, fmt.Errorf("verify segment %s: %w", seg.segmentID, err)
	}
	return seg.number + 1, nil
}

// isIntact reports whether the index entry e describes a small (single-record)
// blob whose record in the segment file f is valid. b is scratch space. This
// fast path avoids the lookup and file open that Store.Open needs. A false
// result is inconclusive, so the caller must fall back to Store.Open.
func isIntact(f vfs.File, segID segmentID, e entry, b []byte) bool {
	if e.isLarge() {
		return false
	}
	b = b[:e.recordLen()]
	h, err := readRecord(f, segID, e.off, b)
	isExpected := h.kind == kindSmall && h.content == e.Content
	return err == nil && isExpected && xxhash.Sum64(b[headerLen:]) == e.Sum
}

// Verify reads the whole blob and verifies its checksums. It returns the same
// errors as Store.Open and Reader.Read.
func (s *Store) Verify(id mail.ContentID) error {
	r, err := s.Open(id)
	if err != nil {
		return err
	}
	return r.verifyAndClose()
}

func (r *Reader) verifyAndClose() error {
	defer r.Close()
	if err := r.loadPart(0); err != nil { // an empty blob has a record too, but Read would return EOF without verifying it
		return err
	}
	_, err := io.Copy(io.Discard, r) // reading the data verifies its checksums
	return err
}

// Check verifies everything stored in dir without modifying it. The store must
// not be open. Check calls each for every intact blob and bad for any
// corruption it finds. It returns an error only if it can't finish checking.
// The returned Stats.Contents counts only intact blobs.
//
// Torn writes at the end of a segment are ignored, because the next Open
// discards them.
func Check(fsys vfs.FS, dir string, each func(mail.Content), bad func(error)) (Stats, error) {
	logger := corruptionLogger{Logger: hclog.NewNullLogger(), bad: bad}
	s, err := Open(Options{FS: fsys, Dir: dir, ReadOnly: true, Logger: logger})
	if err != nil {
		return Stats{}, fmt.Errorf("check content: %w", err)
	}
	defer s.Close()

	damaged := map[mail.ContentID]bool{}
	for next := uint32(1); next != 0; {
		next, err = s.VerifySegment(next, func(int64) bool { return true }, func(c mail.Content, err error) {
			damaged[c.ID] = true
			bad(err)
		})
		if err != nil {
			return Stats{}, fmt.Errorf("check content: %w", err)
		}
	}

	stats := s.Stats()
	stats.Contents = 0
	for c := range s.Contents {
		if !damaged[c.ID] {
			stats.Contents++
			each(c)
		}
	}
	return stats, nil
}

// corruptionLogger passes logged errors to bad. The store reports corrupt
// segments and indexes only by logging them, so this is how Check finds out.
type corruptionLogger struct {
	hclog.Logger
	bad func(error)
}

// Error implements hclog.Logger.
func (l corruptionLogger) Error(msg string, kv ...any) {
	for i := 0; i+1 < len(kv); i += 2 {
		msg += fmt.Sprintf(", %v %v", kv[i], kv[i+1])
	}
	l.bad(fmt.Errorf("%w: %s", ErrDamaged, msg))
}
