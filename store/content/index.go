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

// An index finds a content in a segment, a file with many contents, without reading the segment. The
// index is a separate file, which is written when the segment is sealed, that is, gets no more records.
//
// The file contains blocks of entries sorted by id, the first id of each block (the fences), and a
// trailer. Only fences and trailer are kept in memory, which takes a quarter of a byte per content.
// A look-up finds the right block among the fences, and reads only that block.
//
// An entry describes one content: its id, size and checksum, and the offset (off) of its last record in the
// segment. A large content consists of several records, and can begin in an earlier segment. The span of the
// entry says how many segments earlier.
//
// An index has nothing that the records do not have. So a damaged index is built again (see rebuildIndex).
const (
	entryLen     = contentLen + 8
	blockEntries = 64
	blockLen     = blockEntries*entryLen + 4 // a block ends with its checksum, which covers the number of the segment
	fenceLen     = len(mail.ContentID{})
	trailerLen   = 64
)

var indexMagic = [8]byte{'m', 'r', 'i', 'n', 'd', 'e', 'x', '\n'}

var errRead = errors.New("read index")

// segment is the index of a sealed segment. It never changes.
type segment struct {
	segmentID
	end        int64            // end of the last record
	count      int              // number of contents
	max        mail.ContentID   // the highest id
	fences     []mail.ContentID // the first id of each block
	entries    []entry          // set if the index is not on disk, because the disk is full or readFailed is true
	readFailed bool             // a part of the segment could not be read; the next attempt may succeed
}

// newSegment returns the index for entries, which it sorts. If a content occurs twice, the
// later instance counts.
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
		s.max = kept[len(kept)-1].ID
	}
	return s
}

func sortEntries(entries []entry) {
	slices.SortStableFunc(entries, func(a, b entry) int { return a.ID.Compare(b.ID) })
}

func appendEntry(b []byte, e entry) []byte {
	var c [entryLen]byte
	putContent(c[:], e.Content)
	binary.LittleEndian.PutUint32(c[contentLen:], e.off)
	binary.LittleEndian.PutUint32(c[contentLen+4:], e.span)
	return append(b, c[:]...)
}

// decodeBlock decodes a block of the index of segment number.
func decodeBlock(b []byte, number uint32) ([]entry, error) {
	n := (len(b) - 4) / entryLen
	if n <= 0 || len(b) != n*entryLen+4 ||
		binary.LittleEndian.Uint32(b[n*entryLen:]) != checksumAt(b[:n*entryLen], number) {
		return nil, fmt.Errorf("index block: %w", errRecord)
	}
	entries := make([]entry, n)
	for i := range entries {
		c := b[i*entryLen:]
		entries[i] = entry{
			Content: getContent(c),
			off:     binary.LittleEndian.Uint32(c[contentLen:]),
			span:    binary.LittleEndian.Uint32(c[contentLen+4:]),
		}
		// A span greater than number would mean that the content begins before the first segment.
		if entries[i].Size < 0 || entries[i].Size > contentMax || entries[i].span > number {
			return nil, fmt.Errorf("index entry: %w", errRecord)
		}
	}
	return entries, nil
}

// encodeIndex returns the complete index file of seg.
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
	copy(trailer[40:], seg.max[:])
	le.PutUint32(trailer[60:], checksum(trailer[:60]))
	return append(b, trailer...)
}

// decodeTrailer decodes the trailer of an index file. It returns the segment without its fences, and
// the checksum that the fences must have. The fields of the trailer begin at these offsets:
//
//	 0  indexMagic           24  end of the last record    40  highest id
//	 8  version              32  number of entries         60  checksum of the trailer
//	12  segment number       36  checksum of the fences
//	16  segment marker
func decodeTrailer(trailer []byte) (seg *segment, fencesSum uint32, err error) {
	le := binary.LittleEndian
	if len(trailer) != trailerLen || [8]byte(trailer[:8]) != indexMagic ||
		le.Uint32(trailer[60:]) != checksum(trailer[:60]) {
		return nil, 0, fmt.Errorf("index trailer: %w", errRecord)
	}
	if v := le.Uint32(trailer[8:]); v != version {
		return nil, 0, fmt.Errorf("index trailer: %w %d", errVersion, v)
	}
	seg = &segment{
		segmentID: segmentID{number: le.Uint32(trailer[12:]), marker: le.Uint64(trailer[16:])},
		end:       int64(le.Uint64(trailer[24:])),
		count:     int(le.Uint32(trailer[32:])),
		max:       mail.ContentID(trailer[40:56]),
	}
	if seg.end < segmentHeaderLen || seg.end > 2*contentMax || int64(seg.count)*headerLen > seg.end {
		return nil, 0, fmt.Errorf("index trailer: %w", errRecord)
	}
	return seg, le.Uint32(trailer[36:]), nil
}

func (s *segment) blockCount() int { return (s.count + blockEntries - 1) / blockEntries }

// blockPosition returns offset and length of block i in the index file.
func (s *segment) blockPosition(i int) (off int64, n int) {
	n = min(blockEntries, s.count-i*blockEntries)
	return int64(i) * blockLen, n*entryLen + 4
}

// loadIndex reads the trailer and the fences of an index.
func (s *Store) loadIndex(segID segmentID) (*segment, error) {
	f, err := s.FS.Open(s.path(segID, indexSuffix))
	if err != nil {
		return nil, fmt.Errorf("open index %s: %w", segID, err)
	}
	defer f.Close()

	// The trailer is at the end of the file.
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

	// The fences, the first id of each block, lie between the blocks and the trailer.
	blocksLen := int64(0)
	if seg.count > 0 {
		off, k := seg.blockPosition(seg.blockCount() - 1)
		blocksLen = off + int64(k)
	}
	b := make([]byte, seg.blockCount()*fenceLen)
	if seg.segmentID != segID || st.Size() != blocksLen+int64(len(b))+trailerLen {
		return nil, fmt.Errorf("index %s: %w", segID, errRecord)
	}
	if _, err := f.ReadAt(b, blocksLen); err != nil && len(b) > 0 {
		return nil, fmt.Errorf("read index %s: %w", segID, err)
	}
	if checksum(b) != sum {
		return nil, fmt.Errorf("index %s: fences: %w", segID, errRecord)
	}

	for ; len(b) > 0; b = b[fenceLen:] {
		seg.fences = append(seg.fences, mail.ContentID(b[:fenceLen]))
	}
	return seg, nil
}

// writeIndex writes and syncs an index, and frees its entries from memory. The file gets
// its final name only when it is complete. So an invalid index is damaged, and never the
// result of a crash.
func (s *Store) writeIndex(seg *segment) error {
	unnamed := s.path(seg.segmentID, newSuffix)
	f, err := s.FS.Create(unnamed, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create index %s: %w", seg.segmentID, err)
	}
	if _, err = f.Write(encodeIndex(seg)); err == nil {
		err = f.Sync()
	}
	err = cmp.Or(err, f.Close())
	if err == nil {
		err = s.FS.Rename(unnamed, s.path(seg.segmentID, indexSuffix))
	}
	if err == nil {
		err = s.syncDir(s.Dir)
	}
	if err != nil {
		s.FS.Remove(unnamed) // to free the space; otherwise the next start removes it
		return fmt.Errorf("write index %s: %w", seg.segmentID, err)
	}
	seg.entries = nil
	return nil
}

// blockCache keeps the index blocks that were read. This saves many reads, because the id of a content begins
// with its time, so contents that were stored at about the same time are in the same blocks.
type blockCache map[blockAt][]entry

type blockAt struct {
	segment *segment
	number  int
}

// blocksMax limits a cache to a few MB. When it is full, it is emptied.
const blocksMax = 1000

// findInSegment searches for an id in one segment. It returns an error if the index cannot
// be read.
func (s *Store) findInSegment(seg *segment, id mail.ContentID, cache blockCache) (entry, bool, error) {
	i := sort.Search(len(seg.fences), func(i int) bool { return seg.fences[i].Compare(id) > 0 }) - 1
	if i < 0 || id.Compare(seg.max) > 0 {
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

// readBlock returns the entries of block i: from memory if the index is not on disk, and otherwise from
// the cache, which may be nil, or from the file.
func (s *Store) readBlock(seg *segment, i int, cache blockCache) ([]entry, error) {
	if seg.entries != nil {
		return seg.entries[i*blockEntries : min((i+1)*blockEntries, seg.count)], nil
	}
	at := blockAt{segment: seg, number: i}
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
		return nil, fmt.Errorf("%w %s: %w", errRead, seg.segmentID, err)
	}
	entries, err := decodeBlock(b, seg.number)
	if err != nil {
		return nil, fmt.Errorf("index %s block %d: %w", seg.segmentID, i, err)
	}

	if len(cache) >= blocksMax {
		clear(cache)
	}
	if cache != nil {
		cache[at] = entries
	}
	return entries, nil
}
