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

// This file searches for damaged contents, so that a member can replace them while other members still
// have the content intact. A running member uses ReadThrough, and the check of a stopped member uses Check.
//
// Contents are stored in large files, the segments. Only sealed segments are checked, which get no more
// records and have an index with an entry for each content.

// ReadThrough verifies the contents of one segment file: the first sealed segment whose number is at
// least number. It calls bad for each damaged content. It returns the number for the next call, or 0
// if there is no such segment. An error means that some contents were not verified. The number is valid
// then too, so that the caller can go on with the other segments.
//
// wait lets the caller limit the load on the disk. It is called with the size of each content before
// the content is read. If wait returns false, ReadThrough ends with ErrClosed.
func (s *Store) ReadThrough(
	number uint32, wait func(size int64) bool, bad func(mail.Content, error),
) (next uint32, err error) {
	s.mu.RLock()
	sealed := s.sealed
	s.mu.RUnlock()
	i := slices.IndexFunc(sealed.segments, func(seg *segment) bool { return seg.number >= number })
	if i < 0 {
		return 0, nil
	}
	seg := sealed.segments[i]
	cache := blockCache{}
	b := make([]byte, headerLen+chunkMax)
	f, err := s.FS.Open(s.path(seg.segmentID, segmentSuffix))
	if err == nil {
		defer f.Close()
	} else {
		f = nil // opening the content returns the reason
	}

	var skipped error // why the first content was neither found intact nor damaged
	err = s.eachEntry(seg, cache, func(e entry) error {
		if !wait(e.Size) {
			return ErrClosed
		}
		if f != nil && isIntact(f, seg.segmentID, e, b) {
			return nil
		}
		// Damage matters only in the instance that readers get. An older instance in this segment is no longer used.
		ok, err := s.isNewestInstance(e, seg.number, cache)
		if err == nil && ok {
			err = s.readThrough(e.ID, b)
		}
		switch {
		case errors.Is(err, ErrDamaged):
			bad(e.Content, err)
		case !errors.Is(err, ErrNotFound): // ErrNotFound: deleted meanwhile
			skipped = cmp.Or(skipped, err)
		}
		return nil
	})
	if err = cmp.Or(err, skipped); err != nil {
		return seg.number + 1, fmt.Errorf("verify segment %s: %w", seg.segmentID, err)
	}
	return seg.number + 1, nil
}

// isIntact reports whether the only record of a small content is valid. This is faster than
// Open, which must look up the content and open a file. If the result is false, the caller
// must use Open.
func isIntact(f vfs.File, at segmentID, e entry, b []byte) bool {
	if e.isLarge() {
		return false
	}
	b = b[:e.recordLen()]
	h, err := readRecord(f, at, e.off, b)
	isExpected := h.kind == kindSmall && h.content == e.Content
	return err == nil && isExpected && xxhash.Sum64(b[headerLen:]) == e.Sum
}

// Verify reads a complete content, and returns an error if it cannot be read.
func (s *Store) Verify(id mail.ContentID) error { return s.readThrough(id, make([]byte, chunkMax)) }

func (s *Store) readThrough(id mail.ContentID, b []byte) error {
	r, err := s.Open(id)
	if err != nil {
		return err
	}
	defer r.Close()
	if err := r.loadPiece(0); err != nil { // an empty content has a record, too
		return err
	}
	_, err = io.CopyBuffer(io.Discard, struct{ io.Reader }{r}, b)
	return err
}

// Check reads everything that is stored in dir. It changes nothing, and ignores incomplete
// records at the end, which the next Open removes. It calls each for each intact content
// and bad for each damage. The result counts only intact contents. The store must not be
// open.
func Check(fsys vfs.FS, dir string, each func(mail.Content), bad func(error)) (Stats, error) {
	logger := damageLogger{Logger: hclog.NewNullLogger(), bad: bad}
	s, err := Open(Options{FS: fsys, Dir: dir, ReadOnly: true, Logger: logger})
	if err != nil {
		return Stats{}, fmt.Errorf("check content: %w", err)
	}
	defer s.Close()

	damaged := map[mail.ContentID]bool{}
	for next := uint32(1); next != 0; {
		next, err = s.ReadThrough(next, func(int64) bool { return true }, func(c mail.Content, err error) {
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

// damageLogger reports the errors that a store logs, which are about damaged segments and
// indexes.
type damageLogger struct {
	hclog.Logger
	bad func(error)
}

// Error implements hclog.Logger.
func (l damageLogger) Error(msg string, kv ...any) {
	for i := 0; i+1 < len(kv); i += 2 {
		msg += fmt.Sprintf(", %v %v", kv[i], kv[i+1])
	}
	l.bad(fmt.Errorf("%w: %s", ErrDamaged, msg))
}
