package mail

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// Overlay has the changes to the header of a message, such as those that mail filters have requested.
// They cannot be made in the stored content, because the members store the content while it arrives,
// and it never changes afterwards. Instead, the overlay is applied whenever the message is delivered,
// resubmitted, exported or quoted in a report.
//
// An overlay also inserts the empty line between header and body if the content
// has none. A message that needs nothing else has an overlay without edits.
type Overlay struct {
	Edits []Edit `cbor:"1,keyasint"`           // ordered by position, at most one at each position
	Grown int64  `cbor:"2,keyasint,omitempty"` // bytes that the overlay adds; negative if it removes more

	// Omit names the fields that are left out, in upper or lower case. Edit.At does not count these fields.
	Omit []string `cbor:"3,keyasint,omitempty"`
}

// Edit is a change at one position of the header.
type Edit struct {
	// At is the number of a received field, from 0. The number of all fields means below the last field.
	At   int    `cbor:"1,keyasint,omitempty"`
	Drop bool   `cbor:"2,keyasint,omitempty"` // the field is left out
	Text string `cbor:"3,keyasint,omitempty"` // whole fields with CRLF, inserted before the field or in its place
	Cut  int    `cbor:"4,keyasint,omitempty"` // if not 0, the field is shortened to this many bytes and CRLF
}

// OverlayMax is the maximum size of an overlay in bytes. It is small, because overlays are part of
// the replicated state.
const OverlayMax = 64 << 10

// editSize is added to the size of an overlay for each edit.
const editSize = 16

// ErrOverlay means that header changes are invalid.
var ErrOverlay = errors.New("invalid header changes")

// Check returns an error if the texts are not complete fields, if the edits are not in order, or
// if the overlay is larger than OverlayMax.
func (o *Overlay) Check() error {
	if o == nil {
		return nil
	}
	size, last := 0, -1
	for _, e := range o.Edits {
		size += editSize + len(e.Text)
		isCutValid := e.Cut == 0 || e.Cut > 0 && !e.Drop
		if e.At <= last || size > OverlayMax || !isCutValid {
			return fmt.Errorf("%d bytes at field %d: %w", size, e.At, ErrOverlay)
		}
		if _, err := countFields(e.Text); err != nil {
			return fmt.Errorf("at field %d: %w: %w", e.At, ErrOverlay, err)
		}
		last = e.At
	}
	return nil
}

// Size returns the size of a message whose content has n bytes.
func (o *Overlay) Size(n int64) int64 {
	if o == nil {
		return n
	}
	return n + o.Grown
}

// Changes returns the number of fields that were added, changed or removed.
func (o *Overlay) Changes() (n int) {
	if o == nil {
		return 0
	}
	for _, e := range o.Edits {
		added, _ := countFields(e.Text)
		if e.Drop && added == 0 || e.Cut > 0 { // removed or shortened; a replaced field was counted by its new text
			added++
		}
		n += added
	}
	return n
}

// Adds reports whether the overlay adds a field with this name.
func (o *Overlay) Adds(name string) bool {
	if o == nil {
		return false
	}
	for _, e := range o.Edits {
		for line := range strings.Lines(e.Text) {
			if n, _, ok := strings.Cut(line, ":"); ok && strings.EqualFold(strings.TrimRight(n, " \t"), name) {
				return true
			}
		}
	}
	return false
}

// WithFields returns a copy of the overlay that also adds fields above all others. They are whole
// lines with CRLF.
func (o *Overlay) WithFields(fields string) *Overlay {
	var over Overlay
	if o != nil {
		over = *o
		over.Edits = slices.Clone(o.Edits)
	}
	over.Grown += int64(len(fields))
	if len(over.Edits) > 0 && over.Edits[0].At == 0 {
		over.Edits[0].Text = fields + over.Edits[0].Text
	} else {
		over.Edits = slices.Insert(over.Edits, 0, Edit{Text: fields})
	}
	return &over
}

// Apply returns a reader for the content with the changes of the overlay. It can seek to the
// beginning only. If o is nil, Apply returns the content itself.
func (o *Overlay) Apply(content io.ReadSeeker) io.ReadSeeker {
	if o == nil {
		return content
	}
	return &overlayReader{source: content, overlay: o, edits: o.Edits, scanner: FieldScanner{Omit: o.Omit}}
}

// overlayReader applies an overlay while the message is read, so that the message need not be in memory.
type overlayReader struct {
	source  io.ReadSeeker
	overlay *Overlay

	edits   []Edit // not applied yet
	scanner FieldScanner
	drop    bool // the rest of the present field is left out
	cut     int  // bytes after which the present field is cut; 0 if it is not
	inLine  bool // the present line has not ended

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

// fill reads the next bytes of the source. At the end of the source, it also completes the header.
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
	if kind, part := r.scanner.End(); kind != PartNone {
		r.addPart(kind, part)
	}
	if r.scanner.InHeader() { // the message has no body
		r.endLine()
		r.applyEdits(math.MaxInt)
	}
}

func (r *overlayReader) scanPart() {
	var kind FieldPart
	var part []byte
	kind, part, r.in = r.scanner.Next(r.in)
	r.addPart(kind, part)
}

// addPart adds a part of the message to the result, after the edits that belong before it.
func (r *overlayReader) addPart(kind FieldPart, part []byte) {
	switch kind {
	case PartNone, PartOmitted:
		return
	case PartField:
		r.drop, r.cut = r.applyEdits(r.scanner.Fields - 1)
	case PartMore:
	case PartSeparator, PartBody:
		r.applyEdits(math.MaxInt)
		r.drop, r.cut = false, 0
		if kind == PartBody { // without an empty line, readers would take this text for header fields
			r.out = append(r.out, '\r', '\n')
		}
	}
	r.inLine = !endsLine(part)
	switch {
	case r.drop:
	case r.cut > 0 && r.cut <= len(part):
		r.out = append(append(r.out, part[:r.cut]...), '\r', '\n')
		r.drop = true // the field is cut here, so its remaining parts are left out
	default:
		r.out = append(r.out, part...)
		r.cut = max(r.cut-len(part), 0)
	}
}

// applyEdits adds the texts of the edits up to the field with the number at. It returns whether that field
// is dropped, and where it is cut. math.MaxInt stands for the end of the header.
func (r *overlayReader) applyEdits(at int) (drop bool, cut int) {
	for len(r.edits) > 0 && r.edits[0].At <= at {
		r.out = append(r.out, r.edits[0].Text...)
		drop, cut = r.edits[0].Drop, r.edits[0].Cut
		r.edits = r.edits[1:]
	}
	return drop, cut
}

// endLine adds the missing end of the last line if the message ends within a header line.
func (r *overlayReader) endLine() {
	if r.inLine && !r.drop {
		r.out = append(r.out, '\r', '\n')
	}
}

// Seek implements io.Seeker, for the beginning.
func (r *overlayReader) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.New("a message with header changes can be read only from its beginning")
	}
	if _, err := r.source.Seek(0, io.SeekStart); err != nil {
		return 0, err
	}
	*r = overlayReader{
		source:  r.source,
		overlay: r.overlay,
		edits:   r.overlay.Edits,
		scanner: FieldScanner{Omit: r.overlay.Omit},
		buf:     r.buf,
	}
	return 0, nil
}
