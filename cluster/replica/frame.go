package replica

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"mailraft/internal/mail"
)

// This file implements the wire format for transferring content between
// members.
//
// Each side of a connection starts with HELLO. Small content is then sent as a
// single PUT frame. Anything larger is sent as BEGIN, DATA frames and END, so
// that it can be streamed as it arrives and interleaved with other uploads.
// ABORT cancels an unfinished upload. The receiver responds to an upload with
// ACK or NACK. PULL requests content from a peer, which responds with the same
// frames as for an upload, or with NACK. PING is a keepalive that gets no
// response.

// Frame kinds. The values are part of the protocol and must not change.
//
// A frame consists of a 4-byte length (of the rest of the frame), a 1-byte kind
// and a body. Integers are big-endian. The body's fields are listed below with
// their sizes in bytes. "id" is the 16-byte content ID, "sum" is the content's
// checksum, and "not-after" is the time after which it may be deleted if no
// message refers to it.
const (
	kindHello = 1  // magic 4, version 2, role 1, from 8, to 8
	kindBegin = 2  // id
	kindData  = 3  // id, 1 to maxData bytes
	kindEnd   = 4  // id, size 8, sum 8, not-after 8
	kindAbort = 5  // id
	kindPut   = 6  // entire content: id, sum 8, not-after 8, 0 to maxData bytes
	kindAck   = 7  // content has been synced: id, size 8, sum 8
	kindNack  = 8  // id, reason 1
	kindPull  = 9  // id, size 8, sum 8
	kindPing  = 10 // no body
	kindFull  = 11 // no body; an upload receiver sends this instead of PING while its disk is full
)

const (
	version       = 1
	magic         = 0x4d524354 // "MRCT"
	maxData       = 256 << 10
	idSize        = 16
	lengthSize    = 4
	headerSize    = lengthSize + 1           // length and kind
	maxHeaderSize = headerSize + idSize + 16 // PUT has the most bytes before its data: id, sum and not-after
	maxFrame      = maxHeaderSize + maxData
)

// NACK reasons. The values are part of the protocol and must not change. The
// last two answer a PULL for content that is missing or corrupt.
const (
	reasonFull     = 1 // not enough disk space
	reasonBusy     = 2 // content is already being written, or too many uploads are open; worth retrying
	reasonMismatch = 3 // size or checksum doesn't match the received data or existing content with this ID
	reasonError    = 4 // any other disk error
	reasonNotFound = 5
	reasonDamaged  = 6
)

// ErrProtocol indicates that a peer sent an invalid or unexpected frame. The
// connection is closed when this happens.
var ErrProtocol = errors.New("content protocol violation")

// frame is a decoded frame. Which fields are used depends on kind.
type frame struct {
	kind     byte
	id       mail.ContentID
	size     int64
	sum      uint64
	notAfter mail.Time
	reason   byte
	data     []byte // payload of DATA or PUT, or body of HELLO; valid only until the next frame is read
}

// decoder reads frames without copying them. Its buffer is sized for the
// largest permitted frame and never grows, so a peer can't force a large
// allocation.
type decoder struct {
	br            *bufio.Reader
	lastFrameSize int // size of the last frame returned, which is still buffered in br
}

func newDecoder(r io.Reader, maxFrameSize int) *decoder {
	return &decoder{br: bufio.NewReaderSize(r, maxFrameSize)}
}

// next returns the next frame. It returns io.EOF if the stream ends between
// frames, and io.ErrUnexpectedEOF if it ends in the middle of one.
func (d *decoder) next() (frame, error) {
	// The previous frame's data pointed into br's buffer, so we couldn't
	// consume it until now.
	if _, err := d.br.Discard(d.lastFrameSize); err != nil {
		return frame{}, err
	}
	d.lastFrameSize = 0

	head, err := d.br.Peek(headerSize)
	if err != nil {
		if err == io.EOF && len(head) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return frame{}, err
	}

	length := int64(binary.BigEndian.Uint32(head))
	kind := head[lengthSize]
	bodySize := length - 1
	frameSize := length + lengthSize
	minSize, maxSize := bodySizeRange(kind)
	if bodySize < minSize || bodySize > maxSize || frameSize > int64(d.br.Size()) {
		return frame{}, fmt.Errorf("%w: frame of kind %d with length %d", ErrProtocol, kind, length)
	}

	b, err := d.br.Peek(int(frameSize))
	if err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return frame{}, err
	}
	d.lastFrameSize = len(b)
	return parseFrame(kind, b[headerSize:])
}

// bodySizeRange returns the minimum and maximum body size for a frame kind. For
// an unknown kind, it returns an empty range.
func bodySizeRange(kind byte) (minSize, maxSize int64) {
	switch kind {
	case kindHello:
		return 23, 23
	case kindBegin, kindAbort:
		return idSize, idSize
	case kindData:
		return idSize + 1, idSize + maxData
	case kindEnd:
		return idSize + 24, idSize + 24
	case kindPut:
		return idSize + 16, idSize + 16 + maxData
	case kindAck, kindPull:
		return idSize + 16, idSize + 16
	case kindNack:
		return idSize + 1, idSize + 1
	case kindPing, kindFull:
		return 0, 0
	}
	return 1, 0
}

func hasID(kind byte) bool { return kind != kindHello && kind != kindPing && kind != kindFull }

// parseFrame decodes b, the body of a frame. The caller must have checked its
// length against bodySizeRange.
func parseFrame(kind byte, b []byte) (frame, error) {
	f := frame{kind: kind}
	if !hasID(kind) {
		f.data = b
		return f, nil
	}

	f.id = mail.ContentID(b[:idSize])
	b = b[idSize:]
	u64 := binary.BigEndian.Uint64
	switch kind {
	case kindData:
		f.data = b
	case kindEnd:
		f.size = int64(u64(b))
		f.sum = u64(b[8:])
		f.notAfter = mail.Time(u64(b[16:]))
	case kindPut:
		f.sum = u64(b)
		f.notAfter = mail.Time(u64(b[8:]))
		f.data = b[16:]
		f.size = int64(len(f.data))
	case kindAck, kindPull:
		f.size = int64(u64(b))
		f.sum = u64(b[8:])
	case kindNack:
		f.reason = b[0]
	}

	if f.size < 0 {
		return frame{}, fmt.Errorf("%w: negative size", ErrProtocol)
	}
	return f, nil
}

// append appends the encoded frame to b. Outside of tests, DATA and PUT
// payloads go through buffer.seal instead, which avoids copying them.
func (f frame) append(b []byte) []byte {
	start := len(b)
	b = append(b, 0, 0, 0, 0, f.kind) // the length is filled in below
	if hasID(f.kind) {
		b = append(b, f.id[:]...)
	}

	u64 := binary.BigEndian.AppendUint64
	switch f.kind {
	case kindEnd:
		b = u64(b, uint64(f.size))
		b = u64(b, f.sum)
		b = u64(b, uint64(f.notAfter))
	case kindPut:
		b = u64(b, f.sum)
		b = u64(b, uint64(f.notAfter))
	case kindAck, kindPull:
		b = u64(b, uint64(f.size))
		b = u64(b, f.sum)
	case kindNack:
		b = append(b, f.reason)
	}

	b = append(b, f.data...)
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-lengthSize))
	return b
}

// seal makes b ready to send by encoding f into it. For DATA and PUT, the
// payload is already in b, after maxHeaderSize bytes of reserved space, and
// f.data must be empty. seal writes the header into the end of that space, so
// the payload isn't copied. Any other kind of frame replaces b's contents.
func (b *buffer) seal(f frame) {
	if f.kind != kindData && f.kind != kindPut {
		b.b, b.start = f.append(b.b[:0]), 0
		return
	}
	var head [maxHeaderSize]byte
	h := f.append(head[:0])
	binary.BigEndian.PutUint32(h, uint32(len(h)-lengthSize+len(b.payload())))
	b.start = maxHeaderSize - len(h)
	copy(b.b[b.start:], h)
}

// newControlBuffer returns a sealed buffer containing f, which must have no payload.
func newControlBuffer(f frame) *buffer {
	b := newTinyBuffer()
	b.seal(f)
	return b
}

// hello is the first frame that each side sends. It carries both member IDs
// because a member that loses its disk rejoins at the same address with a new
// ID, and its ACKs must not be credited to the old one.
type hello struct {
	version  uint16
	role     byte
	from, to mail.MemberID
}

// Connection roles, chosen by the dialer in its hello.
const (
	roleUpload = 1
	rolePull   = 2
)

func (h hello) frame() frame {
	b := binary.BigEndian.AppendUint32(nil, magic)
	b = append(binary.BigEndian.AppendUint16(b, h.version), h.role)
	b = binary.BigEndian.AppendUint64(b, uint64(h.from))
	return frame{kind: kindHello, data: binary.BigEndian.AppendUint64(b, uint64(h.to))}
}

func (d *decoder) readHello() (hello, error) {
	f, err := d.next()
	if err != nil {
		return hello{}, err
	}
	if f.kind != kindHello || binary.BigEndian.Uint32(f.data) != magic {
		return hello{}, fmt.Errorf("%w: first frame is not a hello", ErrProtocol)
	}
	h := hello{version: binary.BigEndian.Uint16(f.data[4:]), role: f.data[6]}
	h.from = mail.MemberID(binary.BigEndian.Uint64(f.data[7:]))
	h.to = mail.MemberID(binary.BigEndian.Uint64(f.data[15:]))
	return h, nil
}
