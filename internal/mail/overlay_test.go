package mail

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestOverlay(t *testing.T) {
	const content = "Received: a\r\n\tb\r\nSubject: one\r\nSubject: two\r\n\r\nbody: x\r\n y\r\n"
	for _, c := range []struct {
		name    string
		content string
		edits   []Edit
		want    string
	}{
		{"no edits", content, nil, content},
		{"no edits, text without a header", "body\r\n", nil, "\r\nbody\r\n"},
		{"no edits, indented text", "  a: b\r\n", nil, "\r\n  a: b\r\n"},
		{"no edits, header without an empty line", "Subject: x\r\nThe scan: done\r\n", nil, "Subject: x\r\n\r\nThe scan: done\r\n"},
		{"mbox line", "From a@b  Mon Dec  1 05:52:15 2026\r\nSubject: x\r\n\r\nb\r\n", nil, "Subject: x\r\n\r\nb\r\n"},
		{"text that begins like an mbox line", "From Monday on: closed at 13:05\r\n", nil, "\r\nFrom Monday on: closed at 13:05\r\n"},
		{"fields above the first", content, []Edit{{At: 0, Text: "A: 1\r\nB: 2\r\n\tb\r\n"}}, "A: 1\r\nB: 2\r\n\tb\r\n" + content},
		{"field below the last", content, []Edit{{At: 3, Text: "A: 1\r\n"}},
			"Received: a\r\n\tb\r\nSubject: one\r\nSubject: two\r\nA: 1\r\n\r\nbody: x\r\n y\r\n"},
		{"position far below the last field", content, []Edit{{At: 99, Text: "A: 1\r\n"}},
			"Received: a\r\n\tb\r\nSubject: one\r\nSubject: two\r\nA: 1\r\n\r\nbody: x\r\n y\r\n"},
		{"folded field is dropped", content, []Edit{{At: 0, Drop: true}}, "Subject: one\r\nSubject: two\r\n\r\nbody: x\r\n y\r\n"},
		{"second of two fields is replaced", content, []Edit{{At: 2, Drop: true, Text: "Subject: 2\r\n"}},
			"Received: a\r\n\tb\r\nSubject: one\r\nSubject: 2\r\n\r\nbody: x\r\n y\r\n"},
		{"folded field is cut at a line end", content, []Edit{{At: 0, Cut: 11}}, "Received: a\r\nSubject: one\r\nSubject: two\r\n\r\nbody: x\r\n y\r\n"},
		{"field is cut within a line, below a new one", content, []Edit{{At: 1, Cut: 10, Text: "A: 1\r\n"}},
			"Received: a\r\n\tb\r\nA: 1\r\nSubject: o\r\nSubject: two\r\n\r\nbody: x\r\n y\r\n"},
		{"long line is cut", "S: " + strings.Repeat("x", 20000) + "\r\n\r\nb", []Edit{{At: 0, Cut: 9000}}, "S: " + strings.Repeat("x", 8997) + "\r\n\r\nb"},
		{"all fields are dropped", content, []Edit{{At: 0, Drop: true}, {At: 1, Drop: true}, {At: 2, Drop: true}}, "\r\nbody: x\r\n y\r\n"},
		{"empty line without a header", "\r\nbody\r\n", []Edit{{At: 0, Text: "A: 1\r\n"}}, "A: 1\r\n\r\nbody\r\n"},
		{"text without a header", "body\r\n", []Edit{{At: 0, Text: "A: 1\r\n"}}, "A: 1\r\n\r\nbody\r\n"},
		{"indented text without a header", " body: x\r\n", []Edit{{At: 0, Text: "A: 1\r\n"}}, "A: 1\r\n\r\n body: x\r\n"},
		{"header without an empty line", "Subject: x\r\nno field\r\nTo: y\r\n", []Edit{{At: 1, Text: "A: 1\r\n"}}, "Subject: x\r\nA: 1\r\n\r\nno field\r\nTo: y\r\n"},
		{"header without a body", "Subject: x\r\n", []Edit{{At: 1, Text: "A: 1\r\n"}}, "Subject: x\r\nA: 1\r\n"},
		{"incomplete header line", "Subject: x", []Edit{{At: 1, Text: "A: 1\r\n"}}, "Subject: x\r\nA: 1\r\n"},
		{"incomplete header line is dropped", "Subject: x", []Edit{{At: 0, Drop: true, Text: "A: 1\r\n"}}, "A: 1\r\n"},
		{"empty message", "", []Edit{{At: 0, Text: "A: 1\r\n"}}, "A: 1\r\n"},
		{"space before the colon", "Subject : x\r\n\r\nb\r\n", []Edit{{At: 0, Drop: true}}, "\r\nb\r\n"},
		{"field without a value", "Subject:\r\n\r\nb\r\n", []Edit{{At: 1, Text: "A: 1\r\n"}}, "Subject:\r\nA: 1\r\n\r\nb\r\n"},
		{"line of spaces continues the field", "Subject: x\r\n  \r\n\r\nb\r\n", []Edit{{At: 1, Text: "A: 1\r\n"}}, "Subject: x\r\n  \r\nA: 1\r\n\r\nb\r\n"},
		{"field name that is too long", strings.Repeat("n", 300) + ": x\r\n\r\n", []Edit{{At: 0, Text: "A: 1\r\n"}}, "A: 1\r\n\r\n" + strings.Repeat("n", 300) + ": x\r\n\r\n"},
		{"long line", "S: " + strings.Repeat("x", 20000) + "\r\n\r\nb", []Edit{{At: 0, Drop: true}, {At: 1, Text: "A: 1\r\n"}}, "A: 1\r\n\r\nb"},
	} {
		o := &Overlay{Edits: c.edits}
		if err := o.Check(); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		for how, reader := range map[string]func(io.Reader) io.Reader{"at once": func(r io.Reader) io.Reader { return r },
			"byte by byte": iotest.OneByteReader, "with EOF and data": iotest.DataErrReader} {
			r := o.Apply(readSeeker{reader(strings.NewReader(c.content)), nil})
			if got, err := io.ReadAll(r); err != nil || string(got) != c.want {
				t.Errorf("%s, read %s: got\n%q %v, want\n%q", c.name, how, got, err, c.want)
			}
		}
	}
}

// Edits do not count the fields that are left out by name.
func TestOverlayOmitsFields(t *testing.T) {
	for _, c := range []struct {
		name, content string
		edits         []Edit
		want          string
	}{
		{"none", "To: b\r\n\r\nBcc: body\r\n", nil, "To: b\r\n\r\nBcc: body\r\n"},
		{"folded, in any case", "bcc : c,\r\n d\r\nTo: b\r\nBCC:\r\n\te\r\n\r\nbody\r\n", nil, "To: b\r\n\r\nbody\r\n"},
		{"other name with the same beginning", "Bcc-Note: c\r\n\r\n", nil, "Bcc-Note: c\r\n\r\n"},
		{"long", "Bcc: " + strings.Repeat("c@example.test,\r\n ", 1000) + "d\r\nTo: b\r\n\r\n", nil, "To: b\r\n\r\n"},
		{"only field, text without an empty line", "Bcc: c\r\nbody\r\n", nil, "\r\nbody\r\n"},
		{"nothing else", "Bcc: c\r\n", nil, ""},
		{"with edits", "Bcc: c\r\nTo: b\r\nBcc: d\r\nSubject: x\r\n\r\n", []Edit{{At: 1, Drop: true, Text: "Subject: y\r\n"}, {At: 2, Text: "A: 1\r\n"}}, "To: b\r\nSubject: y\r\nA: 1\r\n\r\n"},
	} {
		r := (&Overlay{Omit: []string{"Bcc"}, Edits: c.edits}).Apply(strings.NewReader(c.content))
		for _, pass := range []string{"first", "second"} {
			if got, err := io.ReadAll(iotest.OneByteReader(r)); err != nil || string(got) != c.want {
				t.Errorf("%s, read the %s time: got\n%q %v, want\n%q", c.name, pass, got, err, c.want)
			}
			if _, err := r.Seek(0, io.SeekStart); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// readSeeker adds a Seek method that must not be called.
type readSeeker struct {
	io.Reader
	io.Seeker
}

func TestOverlaySeeksToBeginning(t *testing.T) {
	o := &Overlay{Edits: []Edit{{At: 1, Text: "A: 1\r\n"}}}
	r := o.Apply(strings.NewReader("Subject: x\r\n\r\n" + strings.Repeat("body\r\n", 5000)))
	first, _ := io.ReadAll(r)
	if _, err := io.CopyN(io.Discard, r, 1); err != io.EOF {
		t.Fatal(err)
	}
	if _, err := r.Seek(0, io.SeekStart); err != nil {
		t.Fatal(err)
	}
	if len(first) != 14+6+30000 {
		t.Errorf("%d bytes", len(first))
	}
	if again, err := io.ReadAll(r); err != nil || !bytes.Equal(first, again) {
		t.Errorf("%d bytes the first time, then %d, %v", len(first), len(again), err)
	}
	if _, err := r.Seek(3, io.SeekStart); err == nil {
		t.Error("no error for another position")
	}
}

func TestOverlayReturnsReadErrors(t *testing.T) {
	damaged := errors.New("damaged")
	for _, n := range []int{0, 3, 14, 20} {
		content := "Subject: x\r\n\r\nbody body body"[:n]
		r := (&Overlay{Edits: []Edit{{Text: "A: 1\r\n"}}}).Apply(readSeeker{io.MultiReader(strings.NewReader(content), iotest.ErrReader(damaged)), nil})
		if _, err := io.ReadAll(r); err != damaged {
			t.Errorf("error %v after %d bytes", err, n)
		}
	}
}

func TestInvalidOverlays(t *testing.T) {
	for name, edits := range map[string][]Edit{
		"no line end":      {{Text: "A: 1"}},
		"LF without CR":    {{Text: "A: 1\n"}},
		"CR without LF":    {{Text: "A: 1\rB: 2\r\n"}},
		"empty line":       {{Text: "A: 1\r\n\r\nbody\r\n"}},
		"line of spaces":   {{Text: "A: 1\r\n \r\n"}},
		"continuation":     {{Text: "\tmore\r\n"}},
		"text":             {{Text: "text\r\n"}},
		"NUL":              {{Text: "A: \x00\r\n"}},
		"long line":        {{Text: "A: " + strings.Repeat("x", 996) + "\r\n"}},
		"wrong order":      {{At: 1, Drop: true}, {At: 0, Drop: true}},
		"same field twice": {{At: 1, Drop: true}, {At: 1, Drop: true}},
		"negative number":  {{At: -1, Text: "A: 1\r\n"}},
		"too large":        {{Text: strings.Repeat("A: "+strings.Repeat("x", 900)+"\r\n", 80)}},
	} {
		if err := (&Overlay{Edits: edits}).Check(); !errors.Is(err, ErrOverlay) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestFormatField(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"X-Spam", " yes", "X-Spam: yes\r\n"},
		{"X-Spam", " yes\n\tand no", "X-Spam: yes\r\n\tand no\r\n"},
		{"X-Spam", " yes\r\n and no\r\n", "X-Spam: yes\r\n and no\r\n"},
		{"X-Spam", "", "X-Spam:\r\n"},
		{"X-Spam", " yes\nEvil: x", ""},
		{"X-Spam", " yes\n\nbody", ""},
		{"X-Spam", " yes\n \nbody", ""},
		{"X-Spam", " yes\rEvil: x", ""},
		{"X-Spam", " \x00", ""},
		{"X Spam", " yes", ""},
		{"X-Spam ", " yes", ""},
		{"X-Spam: a\r\nY", " yes", ""},
		{"Ü", " yes", ""},
		{"", " yes", ""},
		{strings.Repeat("n", 200), " yes", ""},
	} {
		got, err := FormatField(c.name, c.value)
		if got != c.want || (err == nil) != (c.want != "") || err != nil && !errors.Is(err, ErrField) {
			t.Errorf("%q, %q: got %q, %v", c.name, c.value, got, err)
		}
	}
}

// The fields and the result of the edits do not depend on the size of the reads.
func FuzzOverlay(f *testing.F) {
	f.Add("Received: a\r\n\tb\r\nSubject: x\r\n\r\nbody\r\n", 1, "A", " 1\n\t2", 0, uint8(3))
	f.Add("Subject: x\r\nno field\r\n", 1, "A", "x", 1, uint8(1))
	f.Add("\r\n", 0, "A", "x", 7, uint8(2))
	f.Add(" x", 0, "A", "", 7, uint8(1))
	f.Add("From a Mon Dec 21 05:52:15 2026\r\nSubject: x\r\n\r\n", 0, "A", "x", 1, uint8(9))
	f.Add("a: b\r\n\r\r\n", 0, "A", "x", 0, uint8(1))
	f.Add("a:b", 0, "A", "", 0, uint8(1))
	f.Fuzz(func(t *testing.T, content string, at int, name, value string, drop int, n uint8) {
		text, err := FormatField(name, value)
		if err != nil {
			return
		}
		o := &Overlay{Edits: []Edit{{At: at, Text: text}}}
		if drop > at {
			o.Edits = append(o.Edits, Edit{At: drop, Drop: true})
		}
		if o.Check() != nil {
			return
		}
		whole := splitFields(content, len(content)+1)
		if cut := splitFields(content, int(n)+1); strings.Join(cut.fields, "|") != strings.Join(whole.fields, "|") || cut.rest != whole.rest {
			t.Fatalf("in pieces %+v, at once %+v", cut, whole)
		}
		if got := whole.mbox + strings.Join(whole.fields, "") + whole.rest; got != content {
			t.Fatalf("%q became %q", content, got)
		}
		got, err := io.ReadAll(o.Apply(readSeeker{&chunkReader{content, int(n) + 1}, nil}))
		if want := whole.applyEdits(o.Edits); err != nil || string(got) != want {
			t.Fatalf("got\n%q %v, want\n%q", got, err, want)
		}
		if again := splitFields(string(got), 5); len(again.fields) != len(whole.fields)+1-whole.countDropped(o.Edits) {
			t.Fatalf("%q has the fields %q", got, again.fields)
		}
	})
}

// parsed is a message divided into its parts.
type parsed struct {
	mbox   string // lines of an mbox file above the header
	fields []string
	rest   string // the empty line and the body
}

func splitFields(content string, n int) (p parsed) {
	var s FieldScanner
	add := func(kind FieldPart, part []byte) {
		switch kind {
		case PartField:
			p.fields = append(p.fields, string(part))
		case PartMore:
			p.fields[len(p.fields)-1] += string(part)
		case PartOmitted:
			p.mbox += string(part)
		default:
			p.rest += string(part)
		}
	}
	for len(content) > 0 {
		piece := []byte(content[:min(n, len(content))])
		content = content[len(piece):]
		for len(piece) > 0 {
			kind, part, rest := s.Next(piece)
			add(kind, part)
			piece = rest
		}
	}
	add(s.End())
	return p
}

// applyEdits applies edits in the simplest way, for comparison.
func (p parsed) applyEdits(edits []Edit) string {
	var b strings.Builder
	for i := 0; i <= len(p.fields); i++ {
		drop := false
		for _, e := range edits {
			if e.At == i || i == len(p.fields) && e.At > i {
				b.WriteString(e.Text)
				drop = e.Drop
			}
		}
		if i == len(p.fields) || drop {
			continue
		}
		b.WriteString(p.fields[i])
		if i == len(p.fields)-1 && !strings.HasSuffix(p.fields[i], "\n") {
			b.WriteString("\r\n")
		}
	}
	if p.rest != "" && !strings.HasPrefix(p.rest, "\r\n") && !strings.HasPrefix(p.rest, "\n") {
		b.WriteString("\r\n")
	}
	return b.String() + p.rest
}

func (p parsed) countDropped(edits []Edit) (n int) {
	for _, e := range edits {
		if e.Drop && e.At < len(p.fields) {
			n++
		}
	}
	return n
}

// chunkReader returns at most n bytes at a time.
type chunkReader struct {
	left string
	n    int
}

func (p *chunkReader) Read(b []byte) (int, error) {
	if p.left == "" {
		return 0, io.EOF
	}
	n := copy(b[:min(len(b), p.n)], p.left)
	p.left = p.left[n:]
	return n, nil
}
