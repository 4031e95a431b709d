package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"mailraft/internal/mail"
)

// This file is the wire format of calls between members. Many calls share one connection, so each
// frame has the number of its call, and answers can come in any order. An error of the handler is a
// "reply" if it has an SMTP code that the caller can pass on, and a "failure" otherwise.

// Types of frames. A frame has the length of the rest (4 bytes), the type (1 byte), the
// number of the call (8 bytes), and a body. Integers are big endian. The bodies are:
//
//	request  remaining time in milliseconds or 0 for no limit (4 bytes), kind (1 byte), request
//	answer   answer of the handler
//	reply    code (2 bytes), length of the enhanced code (1 byte), enhanced code, text
//	failure  text of the handler's error
//	cancel   empty; the caller does not wait any more
//	ping     empty; the other side answers with pong
//	pong     empty
const (
	frameRequest = 1 + iota
	frameAnswer
	frameReply
	frameFailure
	frameCancel
	framePing
	framePong
)

const (
	bodyMax         = 1 << 20 // bytes of a request or an answer
	textMax         = 2 << 10 // bytes of an error's text
	headSize        = 4 + 1 + 8
	requestHeadSize = 4 + 1
	replyHeadSize   = 2 + 1

	// Limits of the length field.
	lengthMin = 1 + 8
	lengthMax = lengthMin + requestHeadSize + bodyMax

	// Slots limit the goroutines and the memory that one connection can use on the answering
	// side. A pending call needs one slot, and another for every full slotBytes of its request.
	slotsMax  = 1024
	slotBytes = 32 << 10
)

var errFrame = errors.New("malformed frame")

// frame is a received frame.
type frame struct {
	kind byte
	call uint64
	body []byte
}

// appendFrame appends a frame to b. Its body consists of the given parts.
func appendFrame(b []byte, kind byte, call uint64, parts ...[]byte) []byte {
	n := lengthMin
	for _, p := range parts {
		n += len(p)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(n))
	b = append(b, kind)
	b = binary.BigEndian.AppendUint64(b, call)
	for _, p := range parts {
		b = append(b, p...)
	}
	return b
}

// readFrame reads one frame. It checks the length before it allocates memory.
func readFrame(r io.Reader) (frame, error) {
	var head [headSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return frame{}, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n < lengthMin || n > lengthMax {
		return frame{}, fmt.Errorf("%w: length %d", errFrame, n)
	}
	f := frame{kind: head[4], call: binary.BigEndian.Uint64(head[5:])}
	if f.kind < frameRequest || f.kind > framePong {
		return frame{}, fmt.Errorf("%w: type %d", errFrame, f.kind)
	}
	f.body = make([]byte, n-lengthMin)
	if _, err := io.ReadFull(r, f.body); err != nil {
		return frame{}, fmt.Errorf("%w: incomplete: %w", errFrame, err)
	}
	return f, nil
}

// slotsFor returns the number of slots that a call needs.
func slotsFor(bodySize int) int { return 1 + bodySize/slotBytes }

// encodeError returns the frame for an error of a handler: a reply if it wraps a
// *mail.Reply, or else a failure.
func encodeError(err error) (kind byte, body []byte) {
	r, isReply := errors.AsType[*mail.Reply](err)
	if !isReply {
		return frameFailure, []byte(truncate(err.Error(), textMax))
	}
	enhanced := truncate(r.Enhanced, 255) // its length must fit into a byte
	body = binary.BigEndian.AppendUint16(nil, uint16(r.Code))
	body = append(body, byte(len(enhanced)))
	return frameReply, append(body, enhanced+truncate(r.Text, textMax)...)
}

// decodeError returns the error of a reply or a failure.
func decodeError(f frame) error {
	if f.kind == frameFailure {
		return Error(strings.ToValidUTF8(string(f.body), "\uFFFD"))
	}
	if len(f.body) < replyHeadSize || len(f.body) < replyHeadSize+int(f.body[2]) {
		return fmt.Errorf("%w: reply of %d bytes", errFrame, len(f.body))
	}
	textStart := replyHeadSize + int(f.body[2])
	return &mail.Reply{
		Code:     int(binary.BigEndian.Uint16(f.body)),
		Enhanced: string(f.body[replyHeadSize:textStart]),
		Text:     string(f.body[textStart:]),
	}
}

func truncate(s string, most int) string { return s[:min(len(s), most)] }
