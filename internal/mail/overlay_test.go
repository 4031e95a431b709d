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
	longFrom := "From " + strings.Repeat("a", maxLineStart) + " Mon Dec  1 05:52:15 2026\r\nSubject: x\r\n\r\nb\r\n"
	for _, c := range []struct {
		name    string
		content string
		added   string
		want    string
	}{
		{"nothing added", content, "", content},
		{"nothing added, text without a header", "body\r\n", "", "\r\nbody\r\n"},
		{"nothing added, indented text", "  a: b\r\n", "", "\r\n  a: b\r\n"},
		{"nothing added, header without an empty line", "Subject: x\r\nThe scan: done\r\n", "", "Subject: x\r\n\r\nThe scan: done\r\n"},
		{"mbox line", "From a@b  Mon Dec  1 05:52:15 2026\r\nSubject: x\r\n\r\nb\r\n", "", "Subject: x\r\n\r\nb\r\n"},
		{"mbox line without a date", "From a@b\r\nSubject: x\r\n\r\nb\r\n", "", "Subject: x\r\n\r\nb\r\n"},
		{"mbox line that is too long", longFrom, "", "\r\n" + longFrom},
		{"two lines of text that begin like an mbox line", "From a@b\r\nwith love\r\n", "", "\r\nFrom a@b\r\nwith love\r\n"},
		{"text that begins like an mbox line", "From Monday on: closed at 13:05\r\n", "", "\r\nFrom Monday on: closed at 13:05\r\n"},
		{"fields above the first", content, "A: 1\r\nB: 2\r\n\tb\r\n", "A: 1\r\nB: 2\r\n\tb\r\n" + content},
		{"empty line without a header", "\r\nbody\r\n", "A: 1\r\n", "A: 1\r\n\r\nbody\r\n"},
		{"text without a header", "body\r\n", "A: 1\r\n", "A: 1\r\n\r\nbody\r\n"},
		{"header without a body", "Subject: x\r\n", "A: 1\r\n", "A: 1\r\nSubject: x\r\n"},
		{"empty message", "", "A: 1\r\n", "A: 1\r\n"},
		{"space before the colon", "Subject : x\r\n\r\nb\r\n", "", "Subject : x\r\n\r\nb\r\n"},
		{"line of spaces continues the field", "Subject: x\r\n  \r\n\r\nb\r\n", "", "Subject: x\r\n  \r\n\r\nb\r\n"},
		{"field name that is too long", strings.Repeat("n", 300) + ": x\r\n", "", "\r\n" + strings.Repeat("n", 300) + ": x\r\n"},
	} {
		o := &Overlay{Added: c.added}
		for how, reader := range map[string]func(io.Reader) io.Reader{"at once": func(r io.Reader) io.Reader { return r },
			"byte by byte": iotest.OneByteReader, "with EOF and data": iotest.DataErrReader} {
			r := o.Apply(readSeeker{reader(strings.NewReader(c.content)), nil})
			if got, err := io.ReadAll(r); err != nil || string(got) != c.want {
				t.Errorf("%s, read %s: got\n%q %v, want\n%q", c.name, how, got, err, c.want)
			}
		}
	}
}

func TestOverlayOmitsFields(t *testing.T) {
	for _, c := range []struct {
		name, content string
		added         string
		want          string
	}{
		{"none", "To: b\r\n\r\nBcc: body\r\n", "", "To: b\r\n\r\nBcc: body\r\n"},
		{"folded, in any case", "bcc : c,\r\n d\r\nTo: b\r\nBCC:\r\n\te\r\n\r\nbody\r\n", "", "To: b\r\n\r\nbody\r\n"},
		{"other name with the same beginning", "Bcc-Note: c\r\n\r\n", "", "Bcc-Note: c\r\n\r\n"},
		{"long", "Bcc: " + strings.Repeat("c@example.test,\r\n ", 1000) + "d\r\nTo: b\r\n\r\n", "", "To: b\r\n\r\n"},
		{"only field, text without an empty line", "Bcc: c\r\nbody\r\n", "", "\r\nbody\r\n"},
		{"nothing else", "Bcc: c\r\n", "", ""},
		{"with an added field", "Bcc: c\r\nTo: b\r\nBcc: d\r\n\r\n", "A: 1\r\n", "A: 1\r\nTo: b\r\n\r\n"},
	} {
		r := (&Overlay{Omit: []string{"Bcc"}, Added: c.added}).Apply(strings.NewReader(c.content))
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

// readSeeker adds a Seek method that mustn't be called.
type readSeeker struct {
	io.Reader
	io.Seeker
}

func TestOverlaySeeksToBeginning(t *testing.T) {
	o := &Overlay{Added: "A: 1\r\n"}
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
		t.Error("seeking to a nonzero offset succeeded, want an error")
	}
}

func TestOverlayReturnsReadErrors(t *testing.T) {
	damaged := errors.New("damaged")
	for _, n := range []int{0, 3, 14, 20} {
		content := "Subject: x\r\n\r\nbody body body"[:n]
		r := (&Overlay{Added: "A: 1\r\n"}).Apply(readSeeker{io.MultiReader(strings.NewReader(content), iotest.ErrReader(damaged)), nil})
		if _, err := io.ReadAll(r); err != damaged {
			t.Errorf("error %v after %d bytes", err, n)
		}
	}
}

// An overlay's fields and output mustn't depend on the read size.
func FuzzOverlay(f *testing.F) {
	f.Add("Received: a\r\n\tb\r\nSubject: x\r\n\r\nbody\r\n", uint8(3))
	f.Add("Subject: x\r\nno field\r\n", uint8(1))
	f.Add("\r\n", uint8(2))
	f.Add(" x", uint8(1))
	f.Add("From a Mon Dec 21 05:52:15 2026\r\nSubject: x\r\n\r\n", uint8(9))
	f.Add("a: b\r\n\r\r\n", uint8(1))
	f.Add("a:b", uint8(1))
	f.Add("From a\r\nSubject: x\r\n\r\n", uint8(2))
	f.Add("From a\r\nSubject", uint8(0))
	f.Fuzz(func(t *testing.T, content string, n uint8) {
		o := &Overlay{Added: "A: 1\r\n"}
		whole := splitFields(content, len(content)+1)
		if cut := splitFields(content, int(n)+1); strings.Join(cut.fields, "|") != strings.Join(whole.fields, "|") || cut.rest != whole.rest {
			t.Fatalf("got %+v when read in pieces, but %+v when read at once", cut, whole)
		}
		if got := whole.mbox + strings.Join(whole.fields, "") + whole.rest; got != content {
			t.Fatalf("%q became %q", content, got)
		}
		got, err := io.ReadAll(o.Apply(readSeeker{&chunkReader{content, int(n) + 1}, nil}))
		if want := o.Added + whole.separated(); err != nil || string(got) != want {
			t.Fatalf("got\n%q %v, want\n%q", got, err, want)
		}
	})
}

// parsed is a message split into its parts.
type parsed struct {
	mbox   string // mbox lines before the header
	fields []string
	rest   string // the blank line and the body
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

// separated returns the message with a blank line after the header. It's a
// naive reference implementation.
func (p parsed) separated() string {
	header := strings.Join(p.fields, "")
	if p.rest != "" && !strings.HasPrefix(p.rest, "\r\n") && !strings.HasPrefix(p.rest, "\n") {
		header += "\r\n"
	}
	return header + p.rest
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
