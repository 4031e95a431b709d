package replica

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"mailraft/internal/mail"
)

// This file is the wire format in which members send each other content. A small content is one PUT. A larger one is
// BEGIN, DATA frames and END, so that it can be sent while it still arrives, and many contents can share a connection.
// The receiver answers with ACK or NACK. PULL asks a peer to send a content. "sum" is the checksum of the content, and
// "not-after" the time after which a content may be deleted if no message refers to it.

// Kinds of frames. A frame has four bytes for the length of the rest, one byte for
// the kind, and the body. The comments list the fields of the body with their sizes in
// bytes. Integers are big endian. The numbers are part of the protocol and must not change.
const (
	kindHello = 1  // magic 4, version 2, role 1, from 8, to 8
	kindBegin = 2  // id
	kindData  = 3  // id, 1 to dataMax bytes
	kindEnd   = 4  // id, size 8, sum 8, not-after 8
	kindAbort = 5  // id
	kindPut   = 6  // a whole content: id, sum 8, not-after 8, 0 to dataMax bytes
	kindAck   = 7  // the content is synced: id, size 8, sum 8
	kindNack  = 8  // id, reason 1
	kindPull  = 9  // id, size 8, sum 8
	kindPing  = 10 // nothing
	kindFull  = 11 // nothing; the receiver of uploads sends it instead of a ping while its disk is full
)

const (
	version    = 1
	magic      = 0x4d524354 // "MRCT"
	dataMax    = 256 << 10
	idSize     = 16
	lengthSize = 4
	headSize   = lengthSize + 1         // length and kind
	headMax    = headSize + idSize + 16 // of a PUT, which has the longest header
	frameMax   = headMax + dataMax
)

// Reasons of a NACK. The numbers are part of the protocol.
const (
	reasonFull     = 1 // the disk is too full
	reasonBusy     = 2 // the content is being written, or too many uploads are open; a retry may succeed
	reasonMismatch = 3 // the received bytes, or a stored content with this id, have another size or checksum
	reasonError    = 4 // any other failure of the disk
	reasonNotFound = 5
	reasonDamaged  = 6
)

// ErrProtocol reports invalid or unexpected frames. The connection is closed.
var ErrProtocol = errors.New("content protocol violation")

// frame is a frame of any kind. The kind determines which fields are used.
type frame struct {
	kind     byte
	id       mail.ContentID
	size     int64
	sum      uint64
	notAfter mail.Time
	reason   byte
	data     []byte // valid until the next frame is read
}

// decoder reads frames without copying them. Its buffer has the size of the longest
// frame that may arrive and never grows, whatever length a peer announces.
type decoder struct {
	br   *bufio.Reader
	used int // size of the frame that next has returned last; it is still in br
}

func newDecoder(r io.Reader, frameSizeMax int) *decoder {
	return &decoder{br: bufio.NewReaderSize(r, frameSizeMax)}
}

// next returns the next frame. It returns io.EOF if the connection ends between two
// frames, and io.ErrUnexpectedEOF if it ends within one.
func (d *decoder) next() (frame, error) {
	if _, err := d.br.Discard(d.used); err != nil {
		return frame{}, err
	}
	d.used = 0

	head, err := d.br.Peek(headSize)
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
	least, most := bodySizes(kind)
	if bodySize < least || bodySize > most || frameSize > int64(d.br.Size()) {
		return frame{}, fmt.Errorf("%w: frame of kind %d with length %d", ErrProtocol, kind, length)
	}

	b, err := d.br.Peek(int(frameSize))
	if err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return frame{}, err
	}
	d.used = len(b)
	return parseFrame(kind, b[headSize:])
}

// bodySizes returns the shortest and the longest valid body of a kind. For an
// unknown kind, no body is valid.
func bodySizes(kind byte) (least, most int64) {
	switch kind {
	case kindHello:
		return 23, 23
	case kindBegin, kindAbort:
		return idSize, idSize
	case kindData:
		return idSize + 1, idSize + dataMax
	case kindEnd:
		return idSize + 24, idSize + 24
	case kindPut:
		return idSize + 16, idSize + 16 + dataMax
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

// append appends the encoded frame to b. For DATA and PUT only tests use it with a
// payload: buffer.seal avoids the copy.
func (f frame) append(b []byte) []byte {
	start := len(b)
	b = append(b, 0, 0, 0, 0, f.kind) // the length is set at the end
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

// seal encodes the frame f in b. For DATA and PUT, the payload of b stays where it
// is, and the header is written directly before it.
func (b *buffer) seal(f frame) {
	if f.kind != kindData && f.kind != kindPut {
		b.b, b.start = f.append(b.b[:0]), 0
		return
	}
	var head [headMax]byte
	h := f.append(head[:0])
	binary.BigEndian.PutUint32(h, uint32(len(h)-lengthSize+len(b.payload())))
	b.start = headMax - len(h)
	copy(b.b[b.start:], h)
}

// newControlBuffer returns a sealed buffer for a frame without a payload.
func newControlBuffer(f frame) *buffer {
	b := newTinyBuffer()
	b.seal(f)
	return b
}

// hello is the first frame in both directions. It has both member ids, because a
// member that lost its disk returns under the same address with a new id. Its
// answers must not count for the old id.
type hello struct {
	version  uint16
	role     byte
	from, to mail.MemberID
}

// Roles of a connection.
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

func (d *decoder) hello() (hello, error) {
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
