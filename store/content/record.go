package content

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"mailraft/internal/mail"
)

// This file defines the format of segments, the files that store the bytes of messages. Each record
// can be verified on its own, so that a crash or a damaged place costs only the records that it hits.
//
// A segment consists of a header and records without gaps. A record consists of a header and data,
// and begins with the marker of its segment, a secret number (see markerFor).
//
// A content is one record if it is small. A larger content is split into chunks, each in a record of its own, and ends
// with a record that lists the positions (extents) of the chunks.
//
// These values are part of the format on disk. Changing any of them requires a new version.
const (
	segmentHeaderLen = 32
	headerLen        = 72
	version          = 1

	chunkMax   = 256 << 10 // bytes of content in one record
	contentMax = 2 << 30   // largest content; offsets in a segment must fit into 32 bits, even after a copy
)

var segmentMagic = [8]byte{'m', 'r', 'c', 'o', 'n', 't', 's', '\n'}

// kind is the type of a record.
type kind uint8

const (
	kindSmall kind = 1 // a complete content of at most chunkMax bytes
	kindChunk kind = 2 // a part of a larger content: chunkMax bytes, the last one may be shorter
	kindEnd   kind = 3 // the end of a larger content, with the positions of its chunks
)

var errRecord = errors.New("malformed record")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// header precedes the data of each record.
type header struct {
	kind    kind
	chunk   uint32       // number of the chunk, from 0; in an end record, the number of chunks
	length  uint32       // of the data, in bytes
	synced  uint32       // the segment was synced up to here when the record was written; tells damage from a crash
	content mail.Content // in a chunk, only ID is set, and Size is the offset of the chunk in the content
	dataSum uint32       // CRC-32C of the data
}

// encode writes the header of a record at offset off. The checksum includes the offset,
// although the record does not contain it. So a record that the disk has stored at a wrong
// place is detected.
func (h *header) encode(b []byte, marker uint64, off uint32) {
	le := binary.LittleEndian
	le.PutUint64(b[0:], marker)
	b[8], b[9], b[10], b[11] = byte(h.kind), 0, 0, 0
	le.PutUint32(b[12:], h.chunk)
	le.PutUint32(b[16:], h.length)
	le.PutUint32(b[20:], h.synced)
	putContent(b[24:], h.content)
	le.PutUint32(b[64:], h.dataSum)
	le.PutUint32(b[68:], checksumAt(b[:68], off))
}

// checksumAt returns a checksum that also covers the place of b, so that it is wrong at any other place.
func checksumAt(b []byte, place uint32) uint32 {
	var at [4]byte
	binary.LittleEndian.PutUint32(at[:], place)
	return crc32.Update(checksum(b), castagnoli, at[:])
}

// decodeHeader decodes and verifies the header at offset off of the segment with this
// marker.
func decodeHeader(b []byte, marker uint64, off uint32) (header, error) {
	le := binary.LittleEndian
	if len(b) < headerLen || le.Uint64(b) != marker || le.Uint32(b[68:]) != checksumAt(b[:68], off) {
		return header{}, errRecord
	}

	h := header{
		kind:    kind(b[8]),
		chunk:   le.Uint32(b[12:]),
		length:  le.Uint32(b[16:]),
		synced:  le.Uint32(b[20:]),
		content: getContent(b[24:]),
		dataSum: le.Uint32(b[64:]),
	}

	size := h.content.Size
	isSizeValid := size >= 0 && size <= contentMax
	if !isSizeValid || h.length > chunkMax || h.synced > off {
		return header{}, errRecord
	}

	ok := false
	switch h.kind {
	case kindSmall:
		ok = int64(h.length) == size && h.chunk == 0
	case kindChunk:
		ok = h.length > 0 && h.chunk < contentMax/chunkMax
	case kindEnd:
		ok = size > chunkMax && h.chunk == countChunks(size) && h.length == h.chunk*extentLen
	}
	if !ok {
		return header{}, errRecord
	}
	return h, nil
}

// countChunks returns the number of chunks of a content with this size.
func countChunks(size int64) uint32 { return uint32((size + chunkMax - 1) / chunkMax) }

// contentLen is the length of an encoded mail.Content.
const contentLen = 40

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

// extent is the position of a chunk.
type extent struct {
	segment uint32
	off     uint32 // offset of the record
	length  uint32 // of the data, in bytes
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

// decodeExtents decodes the data of an end record for a content with this size.
func decodeExtents(b []byte, size int64) ([]extent, error) {
	if size <= chunkMax || size > contentMax || len(b) != int(countChunks(size))*extentLen {
		return nil, fmt.Errorf("extents: %w", errRecord)
	}
	extents := make([]extent, 0, len(b)/extentLen)
	for ; len(b) > 0; b = b[extentLen:] {
		e := extent{
			segment: binary.LittleEndian.Uint32(b),
			off:     binary.LittleEndian.Uint32(b[4:]),
			length:  binary.LittleEndian.Uint32(b[8:]),
		}
		if int64(e.length) != min(size, chunkMax) {
			return nil, fmt.Errorf("extents: %w", errRecord)
		}
		size -= int64(e.length)
		extents = append(extents, e)
	}
	return extents, nil
}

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
		return 0, 0, fmt.Errorf("segment header: %w", errRecord)
	}
	if v := le.Uint32(b[8:]); v != version {
		return 0, 0, fmt.Errorf("segment header: %w %d", errVersion, v)
	}
	return le.Uint32(b[12:]), le.Uint64(b[16:]), nil
}

// markerFor returns the marker of a segment, which begins each of its records. When a scan
// searches for the next record after a damaged place, it also searches in the bytes of
// mail. Senders of mail cannot forge a record, because the marker depends on the random
// part of a content id, which they do not know.
func markerFor(id mail.ContentID, number uint32) uint64 {
	return binary.BigEndian.Uint64(id[8:]) ^ 0x6d7263_9e3779b97f ^ uint64(number)*0x9e3779b97f4a7c15
}
