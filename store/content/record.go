package content

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"mailraft/internal/mail"
)

// This file defines the on-disk format of segments. A segment is a header
// followed by contiguous records, and a record is a header followed by data.
// Each record starts with the segment's secret marker (see markerFor) and can
// be verified on its own, so a crash or bad sector only affects the records it
// touches.
//
// These constants are part of the format. Changing any of them requires a new
// version.
const (
	// segmentHeaderLen is the length of a segment's header, and headerLen is
	// the length of a record's, both in bytes.
	segmentHeaderLen = 32
	headerLen        = 72
	version          = 1

	maxChunk = 256 << 10 // maximum bytes of data per record
	// maxBlobSize is in bytes. It's limited so that segment offsets fit in 32
	// bits, even when compaction puts a whole blob in one segment.
	maxBlobSize = 2 << 30
)

var segmentMagic = [8]byte{'m', 'r', 'c', 'o', 'n', 't', 's', '\n'}

// kind is the type of a record.
type kind uint8

const (
	kindSmall kind = 1 // an entire blob of at most maxChunk bytes
	kindChunk kind = 2 // maxChunk bytes of a large blob; the last chunk may be shorter
	kindEnd   kind = 3 // completes a large blob and lists its extents
)

var errMalformed = errors.New("malformed record")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// header is the header at the start of every record.
type header struct {
	kind      kind
	chunk     uint32       // zero-based chunk number; in an end record, the number of chunks
	length    uint32       // data length in bytes
	syncedEnd uint32       // how far the segment had been synced when the record was written; see recover.go
	content   mail.Content // in a chunk, only ID and Size are set, and Size is the offset within the blob
	dataSum   uint32       // CRC-32C of the data
}

// encode writes h to b, for a record that will be stored at offset off in the
// segment with the given marker. The header ends with its own checksum, which
// also covers off. A record that the disk wrote to the wrong place therefore
// fails verification.
func (h *header) encode(b []byte, marker uint64, off uint32) {
	le := binary.LittleEndian
	le.PutUint64(b[0:], marker)
	b[8], b[9], b[10], b[11] = byte(h.kind), 0, 0, 0
	le.PutUint32(b[12:], h.chunk)
	le.PutUint32(b[16:], h.length)
	le.PutUint32(b[20:], h.syncedEnd)
	putContent(b[24:], h.content)
	le.PutUint32(b[64:], h.dataSum)
	le.PutUint32(b[68:], checksumAt(b[:68], off))
}

// checksumAt returns a checksum of b and its location (an offset or segment
// number), so that the same bytes fail verification anywhere else.
func checksumAt(b []byte, location uint32) uint32 {
	var at [4]byte
	binary.LittleEndian.PutUint32(at[:], location)
	return crc32.Update(checksum(b), castagnoli, at[:])
}

// decodeHeader decodes and validates a record header that was read from offset
// off in the segment with the given marker.
func decodeHeader(b []byte, marker uint64, off uint32) (header, error) {
	le := binary.LittleEndian
	if len(b) < headerLen || le.Uint64(b) != marker || le.Uint32(b[68:]) != checksumAt(b[:68], off) {
		return header{}, errMalformed
	}

	h := header{
		kind:      kind(b[8]),
		chunk:     le.Uint32(b[12:]),
		length:    le.Uint32(b[16:]),
		syncedEnd: le.Uint32(b[20:]),
		content:   getContent(b[24:]),
		dataSum:   le.Uint32(b[64:]),
	}

	size := h.content.Size
	isSizeValid := size >= 0 && size <= maxBlobSize
	if !isSizeValid || h.length > maxChunk || h.syncedEnd > off {
		return header{}, errMalformed
	}

	// Check that the length and chunk fields make sense for this kind of record.
	ok := false
	switch h.kind {
	case kindSmall:
		ok = int64(h.length) == size && h.chunk == 0
	case kindChunk:
		ok = h.length > 0 && h.chunk < maxBlobSize/maxChunk
	case kindEnd:
		ok = size > maxChunk && h.chunk == countChunks(size) && h.length == h.chunk*extentLen
	}
	if !ok {
		return header{}, errMalformed
	}
	return h, nil
}

// countChunks returns the number of chunks needed for a blob of size bytes.
func countChunks(size int64) uint32 { return uint32((size + maxChunk - 1) / maxChunk) }

// encodedContentLen is the length in bytes of a mail.Content as encoded by
// putContent: the blob's ID, size, checksum and NotAfter time.
const encodedContentLen = 40

func putContent(b []byte, c mail.Content) {
	copy(b, c.ID[:])
	binary.LittleEndian.PutUint64(b[16:], uint64(c.Size))
	binary.LittleEndian.PutUint64(b[24:], c.Sum)
	binary.LittleEndian.PutUint64(b[32:], uint64(c.NotAfter))
}

func getContent(b []byte) mail.Content {
	return mail.Content{
		ID:       mail.ContentID(b[:16]),
		Size:     int64(binary.LittleEndian.Uint64(b[16:])),
		Sum:      binary.LittleEndian.Uint64(b[24:]),
		NotAfter: mail.Time(binary.LittleEndian.Uint64(b[32:])),
	}
}

// extent is the location of a chunk.
type extent struct {
	segment uint32
	off     uint32 // offset of the record within the segment
	length  uint32 // data length in bytes
}

func (x extent) position() position { return position{segment: x.segment, offset: x.off} }

const extentLen = 12

func appendExtents(b []byte, extents []extent) []byte {
	for _, e := range extents {
		b = binary.LittleEndian.AppendUint32(b, e.segment)
		b = binary.LittleEndian.AppendUint32(b, e.off)
		b = binary.LittleEndian.AppendUint32(b, e.length)
	}
	return b
}

// decodeExtents decodes the data in an end record, and checks that it's
// consistent with a blob of size bytes.
func decodeExtents(b []byte, size int64) ([]extent, error) {
	if size <= maxChunk || size > maxBlobSize || len(b) != int(countChunks(size))*extentLen {
		return nil, fmt.Errorf("extents: %w", errMalformed)
	}
	extents := make([]extent, 0, len(b)/extentLen)
	for ; len(b) > 0; b = b[extentLen:] {
		e := extent{
			segment: binary.LittleEndian.Uint32(b),
			off:     binary.LittleEndian.Uint32(b[4:]),
			length:  binary.LittleEndian.Uint32(b[8:]),
		}
		// Every chunk but the last must be full. size is the number of bytes
		// that remain.
		if int64(e.length) != min(size, maxChunk) {
			return nil, fmt.Errorf("extents: %w", errMalformed)
		}
		size -= int64(e.length)
		extents = append(extents, e)
	}
	return extents, nil
}

// encodeSegmentHeader returns the header that starts a segment file: the magic
// number, format version, segment number, marker, four unused bytes and a
// checksum.
func encodeSegmentHeader(number uint32, marker uint64) []byte {
	b := make([]byte, segmentHeaderLen)
	copy(b, segmentMagic[:])
	binary.LittleEndian.PutUint32(b[8:], version)
	binary.LittleEndian.PutUint32(b[12:], number)
	binary.LittleEndian.PutUint64(b[16:], marker)
	binary.LittleEndian.PutUint32(b[28:], checksum(b[:28]))
	return b
}

// errVersion means that the file was written by a newer version of this package.
var errVersion = errors.New("unknown format version")

func decodeSegmentHeader(b []byte) (number uint32, marker uint64, err error) {
	le := binary.LittleEndian
	if len(b) < segmentHeaderLen || [8]byte(b[:8]) != segmentMagic || le.Uint32(b[28:]) != checksum(b[:28]) {
		return 0, 0, fmt.Errorf("segment header: %w", errMalformed)
	}
	if v := le.Uint32(b[8:]); v != version {
		return 0, 0, fmt.Errorf("segment header: %w %d", errVersion, v)
	}
	return le.Uint32(b[12:]), le.Uint64(b[16:]), nil
}

// markerFor returns the marker for a new segment, given the segment's number
// and the ID of its first blob. The marker starts every record in the segment.
//
// Recovery searches for the marker to find the next record after corruption,
// and that search can run through message data. The marker is therefore derived
// from the random half of the ID, so that mail senders can't predict it and
// forge a record. The two constants only mix the bits.
func markerFor(id mail.ContentID, number uint32) uint64 {
	return binary.BigEndian.Uint64(id[8:]) ^ 0x6d7263_9e3779b97f ^ uint64(number)*0x9e3779b97f4a7c15
}
