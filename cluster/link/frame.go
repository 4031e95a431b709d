package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"mailraft/internal/mail"
)

// This file defines the wire format. Many calls share a connection, so each
// frame carries a call ID, and responses can arrive in any order. Every frame
// has this layout, with integers in big-endian order:
//
//	length   4 bytes, not counting the length field itself
//	type     1 byte
//	call ID  8 bytes
//	body     depends on the type

// Frame types. A handler's error is sent in an SMTP error frame if it has an
// SMTP code that the caller can pass on, and in a text error frame otherwise.
// The bodies are:
//
//	request     timeout in ms or 0 for none (4 bytes), request kind (1 byte), payload
//	response    the handler's result
//	SMTP error  code (2 bytes), enhanced code length (1 byte), enhanced code, text
//	text error  error text
//	cancel      empty; the caller has stopped waiting
//	ping        empty; the peer responds with a pong
//	pong        empty
const (
	frameRequest = 1 + iota
	frameResponse
	frameSMTPError
	frameTextError
	frameCancel
	framePing
	framePong
)

const (
	maxBody             = 1 << 20 // maximum request or response payload, in bytes
	maxText             = 2 << 10 // error text is truncated to this many bytes
	headerSize          = 4 + 1 + 8
	requestHeaderSize   = 4 + 1
	smtpErrorHeaderSize = 2 + 1

	// Valid range of the length field.
	minLength = 1 + 8
	maxLength = minLength + requestHeaderSize + maxBody

	// Slots provide flow control by limiting the goroutines and memory that one
	// connection can use on the server. A pending call takes one slot, plus one
	// for every full slotBytes in its request.
	maxSlots  = 1024
	slotBytes = 32 << 10
)

var errFrame = errors.New("malformed frame")

// frame is a decoded incoming frame.
type frame struct {
	typ    byte
	callID uint64
	body   []byte
}

// appendFrame appends an encoded frame to b. The frame's body is the
// concatenation of parts.
func appendFrame(b []byte, frameType byte, callID uint64, parts ...[]byte) []byte {
	n := minLength
	for _, p := range parts {
		n += len(p)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(n))
	b = append(b, frameType)
	b = binary.BigEndian.AppendUint64(b, callID)
	for _, p := range parts {
		b = append(b, p...)
	}
	return b
}

// readFrame reads one frame, validating its length before allocating the body.
func readFrame(r io.Reader) (frame, error) {
	var head [headerSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return frame{}, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n < minLength || n > maxLength {
		return frame{}, fmt.Errorf("%w: length %d", errFrame, n)
	}
	f := frame{typ: head[4], callID: binary.BigEndian.Uint64(head[5:])}
	if f.typ < frameRequest || f.typ > framePong {
		return frame{}, fmt.Errorf("%w: type %d", errFrame, f.typ)
	}
	f.body = make([]byte, n-minLength)
	if _, err := io.ReadFull(r, f.body); err != nil {
		return frame{}, fmt.Errorf("%w: incomplete: %w", errFrame, err)
	}
	return f, nil
}

// slotsFor returns the number of slots needed for a request of bodySize bytes.
func slotsFor(bodySize int) int { return 1 + bodySize/slotBytes }

// encodeError returns the frame type and body for a handler error. The type is
// frameSMTPError if err wraps a *mail.Reply, and frameTextError otherwise.
func encodeError(err error) (frameType byte, body []byte) {
	r, isReply := errors.AsType[*mail.Reply](err)
	if !isReply {
		return frameTextError, []byte(truncate(err.Error(), maxText))
	}
	enhanced := truncate(r.Enhanced, 255) // the length must fit in one byte
	body = binary.BigEndian.AppendUint16(nil, uint16(r.Code))
	body = append(body, byte(len(enhanced)))
	return frameSMTPError, append(body, enhanced+truncate(r.Text, maxText)...)
}

// decodeError converts a frameSMTPError or frameTextError back into an error.
func decodeError(f frame) error {
	if f.typ == frameTextError {
		return Error(strings.ToValidUTF8(string(f.body), "\uFFFD"))
	}
	if len(f.body) < smtpErrorHeaderSize || len(f.body) < smtpErrorHeaderSize+int(f.body[2]) {
		return fmt.Errorf("%w: reply of %d bytes", errFrame, len(f.body))
	}
	textStart := smtpErrorHeaderSize + int(f.body[2])
	return &mail.Reply{
		Code:     int(binary.BigEndian.Uint16(f.body)),
		Enhanced: string(f.body[smtpErrorHeaderSize:textStart]),
		Text:     string(f.body[textStart:]),
	}
}

func truncate(s string, maxLen int) string { return s[:min(len(s), maxLen)] }
