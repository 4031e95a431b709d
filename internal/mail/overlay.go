package mail

import (
	"errors"
	"io"
)

// Overlay is a set of changes to a message's header. Members store content as
// it streams in and never modify it, so the changes are kept separately and
// applied whenever the message is delivered, resubmitted, exported or quoted in
// a bounce or other DSN.
//
// Applying an overlay also inserts the blank line between the header and body
// if it's missing. A nil *Overlay makes no changes.
type Overlay struct {
	SizeDelta int64    `cbor:"2,keyasint,omitempty"` // net change in size, in bytes; may be negative
	Omit      []string `cbor:"3,keyasint,omitempty"` // names of fields to remove; case-insensitive
	Added     string   `cbor:"4,keyasint,omitempty"` // complete CRLF-terminated fields to prepend
}

// Size returns the size of n bytes of content once the overlay is applied.
func (o *Overlay) Size(n int64) int64 {
	if o == nil {
		return n
	}
	return n + o.SizeDelta
}

// Apply returns a reader that yields content with the overlay applied. The
// reader only supports seeking to the start. If o is nil, Apply returns content
// itself.
func (o *Overlay) Apply(content io.ReadSeeker) io.ReadSeeker {
	if o == nil {
		return content
	}
	return o.newReader(content)
}

func (o *Overlay) newReader(content io.ReadSeeker) *overlayReader {
	return &overlayReader{source: content, overlay: o, out: []byte(o.Added), scanner: FieldScanner{Omit: o.Omit}}
}

// overlayReader applies an overlay on the fly, without loading the whole
// message into memory.
type overlayReader struct {
	source  io.ReadSeeker
	overlay *Overlay

	scanner FieldScanner

	buf []byte
	in  []byte // unscanned part of buf
	out []byte // output waiting to be returned by Read
	err error  // from the last read of source
}

const overlayBufferSize = 8 << 10

// Read implements io.Reader.
func (r *overlayReader) Read(p []byte) (int, error) {
	for len(r.out) == 0 {
		switch {
		// Only the header is changed. Once it ends, return whatever is still
		// buffered, and then read straight from the source.
		case !r.scanner.InHeader() && len(r.in) > 0:
			r.out, r.in = r.in, nil
		case r.err != nil:
			return 0, r.err
		case !r.scanner.InHeader():
			return r.source.Read(p)
		case len(r.in) == 0:
			r.fill()
		default:
			r.scanPart()
		}
	}
	n := copy(p, r.out)
	r.out = r.out[n:]
	return n, nil
}

// fill reads more input from the source. At EOF, it also scans any remaining
// header and flushes the scanner.
func (r *overlayReader) fill() {
	if r.buf == nil {
		r.buf = make([]byte, overlayBufferSize)
	}
	n, err := r.source.Read(r.buf)
	r.in = r.buf[:n]
	r.err = err
	if err != io.EOF {
		return
	}
	for len(r.in) > 0 && r.scanner.InHeader() {
		r.scanPart()
	}
	r.addPart(r.scanner.End())
}

func (r *overlayReader) scanPart() {
	var kind FieldPart
	var part []byte
	kind, part, r.in = r.scanner.Next(r.in)
	r.addPart(kind, part)
}

// addPart appends a chunk from the scanner to the output, unless it's omitted.
// The scanner only runs until the header ends, so a PartBody here means the
// blank line is missing.
func (r *overlayReader) addPart(kind FieldPart, part []byte) {
	if kind == PartBody { // without a blank line, readers would parse the body as header fields
		r.out = append(r.out, '\r', '\n')
	}
	if kind != PartOmitted {
		r.out = append(r.out, part...)
	}
}

// Seek implements io.Seeker, but only supports rewinding to the start.
func (r *overlayReader) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.New("a message with modified headers can only be read from the start")
	}
	if _, err := r.source.Seek(0, io.SeekStart); err != nil {
		return 0, err
	}
	*r = *r.overlay.newReader(r.source)
	return 0, nil
}
