package content

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2/vfs"

	"mailraft/internal/mail"
)

// Each sealed segment has an index file, so that a blob can be located without
// scanning the segment. The file contains:
//
//   - Blocks of entries, sorted by ID. An entry holds a blob's ID, size and
//     checksum, and the location of its last record.
//   - The first ID of each block. These IDs are called fence pointers, or
//     fences.
//   - A trailer (see decodeTrailer).
//
// Only the fences and the trailer are kept in memory. A lookup does a binary
// search on the fences and reads a single block. The exception is an index that
// hasn't been written to disk (see saveIndex and rebuildIndex), whose entries
// stay in memory too.
//
// An index is derived entirely from the segment's records, so a corrupt one can
// be rebuilt (see rebuildIndex).
const (
	entryLen     = encodedContentLen + 8
	blockEntries = 64
	blockLen     = blockEntries*entryLen + 4 // entries, then a 4-byte checksum that also covers the segment number
	fenceLen     = len(mail.ContentID{})
	trailerLen   = 64
)

var indexMagic = [8]byte{'m', 'r', 'i', 'n', 'd', 'e', 'x', '\n'}

// errIndexRead marks a failed read of an index block, which rebuildIndex treats
// as corruption. A failure to open the file isn't marked, since whether that's
// corruption depends on the cause.
var errIndexRead = errors.New("read index")

// segment describes a sealed segment, and holds the in-memory part of its
// index. It is immutable once it has been added to Store.sealed, so writeIndex
// must be called before that.
type segment struct {
	segmentID
	end     int64 // offset just past the last record
	count   int   // number of blobs
	maxID   mail.ContentID
	fences  []mail.ContentID // first ID of each block
	entries []entry          // all entries, sorted by ID, if the index exists only in memory; nil if it's on disk
	// readFailed is set if a read failed while building the index, which may
	// therefore be missing blobs. The failure may be temporary, so the index
	// isn't written and sweeps keep the segment.
	readFailed bool
}

// newSegment builds an in-memory index from entries, which it sorts and
// deduplicates in place. If a blob appears more than once, the last entry wins.
func newSegment(segID segmentID, end int64, entries []entry) *segment {
	sortEntries(entries)
	kept := entries[:0]
	for i, e := range entries {
		if i+1 < len(entries) && entries[i+1].ID == e.ID {
			continue
		}
		kept = append(kept, e)
	}
	s := &segment{segmentID: segID, end: end, count: len(kept), entries: kept}
	for i := 0; i < len(kept); i += blockEntries {
		s.fences = append(s.fences, kept[i].ID)
	}
	if len(kept) > 0 {
		s.maxID = kept[len(kept)-1].ID
	}
	return s
}

func sortEntries(entries []entry) {
	slices.SortStableFunc(entries, func(a, b entry) int { return a.ID.Compare(b.ID) })
}

// appendEntry appends the encoding of e to b. It takes entryLen bytes: the
// mail.Content, then 4 bytes each for off (the offset of the blob's last
// record) and segmentsBack (how many segments earlier the blob starts).
func appendEntry(b []byte, e entry) []byte {
	var c [entryLen]byte
	putContent(c[:], e.Content)
	binary.LittleEndian.PutUint32(c[encodedContentLen:], e.off)
	binary.LittleEndian.PutUint32(c[encodedContentLen+4:], e.segmentsBack)
	return append(b, c[:]...)
}

// decodeBlock verifies and decodes one index block.
func decodeBlock(b []byte, segmentNumber uint32) ([]entry, error) {
	n := (len(b) - 4) / entryLen
	if n <= 0 || len(b) != n*entryLen+4 ||
		binary.LittleEndian.Uint32(b[n*entryLen:]) != checksumAt(b[:n*entryLen], segmentNumber) {
		return nil, fmt.Errorf("index block: %w", errMalformed)
	}
	entries := make([]entry, n)
	for i := range entries {
		c := b[i*entryLen:]
		entries[i] = entry{
			Content:      getContent(c),
			off:          binary.LittleEndian.Uint32(c[encodedContentLen:]),
			segmentsBack: binary.LittleEndian.Uint32(c[encodedContentLen+4:]),
		}
		// segmentsBack is subtracted from the segment number, which must not underflow.
		if entries[i].Size < 0 || entries[i].Size > maxBlobSize || entries[i].segmentsBack > segmentNumber {
			return nil, fmt.Errorf("index entry: %w", errMalformed)
		}
	}
	return entries, nil
}

// encodeIndex returns the contents of seg's index file. seg.entries must still
// be in memory.
func encodeIndex(seg *segment) []byte {
	var b []byte
	for block := range slices.Chunk(seg.entries, blockEntries) {
		at := len(b)
		for _, e := range block {
			b = appendEntry(b, e)
		}
		b = binary.LittleEndian.AppendUint32(b, checksumAt(b[at:], seg.number))
	}
	at := len(b)
	for _, f := range seg.fences {
		b = append(b, f[:]...)
	}
	trailer := make([]byte, trailerLen)
	le := binary.LittleEndian
	copy(trailer, indexMagic[:])
	le.PutUint32(trailer[8:], version)
	le.PutUint32(trailer[12:], seg.number)
	le.PutUint64(trailer[16:], seg.marker)
	le.PutUint64(trailer[24:], uint64(seg.end))
	le.PutUint32(trailer[32:], uint32(seg.count))
	le.PutUint32(trailer[36:], checksum(b[at:]))
	copy(trailer[40:], seg.maxID[:])
	le.PutUint32(trailer[60:], checksum(trailer[:60]))
	return append(b, trailer...)
}

// decodeTrailer decodes an index file's trailer. It returns the segment,
// without its fences, and the expected checksum of the fences. The fields are
// at these byte offsets:
//
//	 0 indexMagic
//	 8 version
//	12 segment number
//	16 segment marker (the value that starts each of its records)
//	24 end of the last record
//	32 number of entries
//	36 checksum of the fences
//	40 highest ID
//	56 unused
//	60 checksum of the trailer
func decodeTrailer(trailer []byte) (seg *segment, fencesSum uint32, err error) {
	le := binary.LittleEndian
	if len(trailer) != trailerLen || [8]byte(trailer[:8]) != indexMagic ||
		le.Uint32(trailer[60:]) != checksum(trailer[:60]) {
		return nil, 0, fmt.Errorf("index trailer: %w", errMalformed)
	}
	if v := le.Uint32(trailer[8:]); v != version {
		return nil, 0, fmt.Errorf("index trailer: %w %d", errVersion, v)
	}
	seg = &segment{
		segmentID: segmentID{number: le.Uint32(trailer[12:]), marker: le.Uint64(trailer[16:])},
		end:       int64(le.Uint64(trailer[24:])),
		count:     int(le.Uint32(trailer[32:])),
		maxID:     mail.ContentID(trailer[40:56]),
	}
	// Reject impossible values. Every entry needs at least a record header in
	// the segment, and offsets must fit in 32 bits (2*maxBlobSize is 4 GiB).
	if seg.end < segmentHeaderLen || seg.end > 2*maxBlobSize || int64(seg.count)*headerLen > seg.end {
		return nil, 0, fmt.Errorf("index trailer: %w", errMalformed)
	}
	return seg, le.Uint32(trailer[36:]), nil
}

func (s *segment) blockCount() int { return (s.count + blockEntries - 1) / blockEntries }

// blockPosition returns the offset and length of block i in the index file.
func (s *segment) blockPosition(i int) (off int64, n int) {
	n = min(blockEntries, s.count-i*blockEntries)
	return int64(i) * blockLen, n*entryLen + 4
}

// loadIndex reads and verifies an index's trailer and fences. Blocks are read
// later, on demand.
func (s *Store) loadIndex(segID segmentID) (*segment, error) {
	f, err := s.FS.Open(s.path(segID, indexSuffix))
	if err != nil {
		return nil, fmt.Errorf("open index %s: %w", segID, err)
	}
	defer f.Close()

	// Read the trailer first, since it determines the layout of the rest.
	st, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", segID, err)
	}
	trailer := make([]byte, trailerLen)
	if _, err := f.ReadAt(trailer, max(0, st.Size()-trailerLen)); err != nil {
		return nil, fmt.Errorf("read index %s: %w", segID, err)
	}
	seg, sum, err := decodeTrailer(trailer)
	if err != nil {
		return nil, fmt.Errorf("index %s: %w", segID, err)
	}

	// The fences are between the last block and the trailer.
	blocksLen := int64(0)
	if seg.count > 0 {
		off, k := seg.blockPosition(seg.blockCount() - 1)
		blocksLen = off + int64(k)
	}
	b := make([]byte, seg.blockCount()*fenceLen)
	if seg.segmentID != segID || st.Size() != blocksLen+int64(len(b))+trailerLen {
		return nil, fmt.Errorf("index %s: %w", segID, errMalformed)
	}
	// A segment without blobs has no fences, so ignore any error from the empty read.
	if _, err := f.ReadAt(b, blocksLen); err != nil && len(b) > 0 {
		return nil, fmt.Errorf("read index %s: %w", segID, err)
	}
	if checksum(b) != sum {
		return nil, fmt.Errorf("index %s: fences: %w", segID, errMalformed)
	}

	for ; len(b) > 0; b = b[fenceLen:] {
		seg.fences = append(seg.fences, mail.ContentID(b[:fenceLen]))
	}
	return seg, nil
}

// writeIndex writes and syncs seg's index, then drops the in-memory entries.
// The file is renamed into place atomically, so an invalid index always
// indicates corruption rather than a crash.
func (s *Store) writeIndex(seg *segment) error {
	tmpPath := s.path(seg.segmentID, tmpIndexSuffix)
	f, err := s.FS.Create(tmpPath, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create index %s: %w", seg.segmentID, err)
	}
	if _, err = f.Write(encodeIndex(seg)); err == nil {
		err = f.Sync()
	}
	err = cmp.Or(err, f.Close())
	if err == nil {
		err = s.FS.Rename(tmpPath, s.path(seg.segmentID, indexSuffix))
	}
	if err == nil {
		err = s.syncDir(s.Dir)
	}
	if err != nil {
		s.FS.Remove(tmpPath) // best effort; the next startup also removes it
		return fmt.Errorf("write index %s: %w", seg.segmentID, err)
	}
	seg.entries = nil
	return nil
}

// blockCache caches decoded index blocks. It is effective because IDs start
// with a timestamp, so blobs stored at about the same time share blocks. It
// isn't safe for concurrent use.
type blockCache map[blockKey][]entry

type blockKey struct {
	segment *segment
	block   int
}

// maxCachedBlocks limits a blockCache to a few MB. A full cache is simply cleared.
const maxCachedBlocks = 1000

// findInSegment searches seg's index for id and reports whether it was found.
// It returns an error if the index can't be read.
func (s *Store) findInSegment(seg *segment, id mail.ContentID, cache blockCache) (entry, bool, error) {
	// Only the last block whose first ID is at most id can contain it.
	i := sort.Search(len(seg.fences), func(i int) bool { return seg.fences[i].Compare(id) > 0 }) - 1
	if i < 0 || id.Compare(seg.maxID) > 0 {
		return entry{}, false, nil
	}
	entries, err := s.readBlock(seg, i, cache)
	if err != nil {
		return entry{}, false, err
	}
	k, ok := slices.BinarySearchFunc(entries, id, func(e entry, id mail.ContentID) int {
		return e.ID.Compare(id)
	})
	if !ok {
		return entry{}, false, nil
	}
	return entries[k], true, nil
}

// readBlock returns the entries in block i of seg's index, reading the file
// only if they aren't in memory or cached. cache may be nil.
func (s *Store) readBlock(seg *segment, i int, cache blockCache) ([]entry, error) {
	if seg.entries != nil {
		return seg.entries[i*blockEntries : min((i+1)*blockEntries, seg.count)], nil
	}
	at := blockKey{segment: seg, block: i}
	if entries, ok := cache[at]; ok {
		return entries, nil
	}

	f, err := s.FS.Open(s.path(seg.segmentID, indexSuffix))
	if err != nil {
		return nil, fmt.Errorf("open index %s: %w", seg.segmentID, err)
	}
	defer f.Close()
	off, n := seg.blockPosition(i)
	b := make([]byte, n)
	if _, err := f.ReadAt(b, off); err != nil {
		return nil, fmt.Errorf("%w %s: %w", errIndexRead, seg.segmentID, err)
	}
	entries, err := decodeBlock(b, seg.number)
	if err != nil {
		return nil, fmt.Errorf("index %s block %d: %w", seg.segmentID, i, err)
	}

	if len(cache) >= maxCachedBlocks {
		clear(cache)
	}
	if cache != nil {
		cache[at] = entries
	}
	return entries, nil
}
