package mail

import (
	"errors"
	"io"
)

// Overlay has our own corrections of the header of a message. They cannot be made in the stored content,
// because the members store the content while it arrives, and it never changes afterwards. Instead, the
// overlay is applied whenever the message is delivered, resubmitted, exported or quoted in a report.
//
// An overlay also inserts the empty line between header and body if the content has none.
type Overlay struct {
	Grown int64    `cbor:"2,keyasint,omitempty"` // bytes that the overlay adds; negative if it removes more
	Omit  []string `cbor:"3,keyasint,omitempty"` // names of the fields that are left out, in upper or lower case
	Added string   `cbor:"4,keyasint,omitempty"` // whole fields with CRLF, which go above all others
}

// Size returns the size of a message whose content has n bytes.
func (o *Overlay) Size(n int64) int64 {
	if o == nil {
		return n
	}
	return n + o.Grown
}

// Apply returns a reader for the content with the changes of the overlay. It can seek to the
// beginning only. If o is nil, Apply returns the content itself.
func (o *Overlay) Apply(content io.ReadSeeker) io.ReadSeeker {
	if o == nil {
		return content
	}
	return o.newReader(content)
}

func (o *Overlay) newReader(content io.ReadSeeker) *overlayReader {
	return &overlayReader{source: content, overlay: o, out: []byte(o.Added), scanner: FieldScanner{Omit: o.Omit}}
}

// overlayReader applies an overlay while the message is read, so that the message need not be in memory.
type overlayReader struct {
	source  io.ReadSeeker
	overlay *Overlay

	scanner FieldScanner

	buf []byte
	in  []byte // part of buf that was not scanned yet
	out []byte // result that was not returned yet
	err error  // of source
}

const overlayBufferSize = 8 << 10

// Read implements io.Reader.
func (r *overlayReader) Read(p []byte) (int, error) {
	for len(r.out) == 0 {
		switch {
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

// fill reads the next bytes of the source. At the end of the source, it also scans the rest of the header.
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

// addPart adds a part of the header, or the first part below it, to the result.
func (r *overlayReader) addPart(kind FieldPart, part []byte) {
	if kind == PartBody { // without an empty line, readers would take this text for header fields
		r.out = append(r.out, '\r', '\n')
	}
	if kind != PartOmitted {
		r.out = append(r.out, part...)
	}
}

// Seek implements io.Seeker, for the beginning.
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
