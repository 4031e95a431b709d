package milter

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// FuzzChanges requests random changes from two filters. The resulting overlay must be
// valid, must change the size as announced, and must not change the body.
func FuzzChanges(f *testing.F) {
	f.Add("Subject: x\r\nTo: y\r\n\r\nbody\r\n", []byte("m\x00\x00\x00\x01Subject\x00new\x00"), []byte("i\x00\x00\x00\x02A\x00b\n\tc\x00"))
	f.Add("no header", []byte("hA\x00b\nEvil: x\x00"), []byte("m\x00\x00\x00\x00To\x00\x00"))
	f.Add("a: b\r\n", []byte("+<a@b.c>\x00"), []byte("e<>\x00"))
	f.Add("", []byte("qwhy\x00"), []byte("-x\x00"))
	f.Fuzz(func(t *testing.T, text string, one, two []byte) {
		text = strings.ReplaceAll(strings.ReplaceAll(text, "\r", ""), "\n", "\r\n")
		if text != "" && !strings.HasSuffix(text, "\r\n") {
			text += "\r\n" // a received message always ends with a line end
		}
		if len(one) == 0 || len(two) == 0 {
			return
		}
		s, ok := scanMessage([]byte(text))
		if !ok {
			return
		}
		a, b := newTestPeer("a"), newTestPeer("b")
		for _, p := range []*peer{a, b, a} {
			_ = s.applyChanges(p, []change{{one[0], one[1:]}, {two[0], two[1:]}}) // invalid changes are refused
		}
		var overlay *mail.Overlay
		if s.edited != nil {
			overlay = s.edited.overlay()
		}
		if err := overlay.Check(); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(overlay.Apply(strings.NewReader(text)))
		if err != nil {
			t.Fatal(err)
		}
		want := overlay.Size(int64(len(text)))
		if overlay != nil && s.scanner.Unseparated {
			want += 2 // the overlay inserts an empty line
		}
		if int64(len(got)) != want {
			t.Fatalf("%q has %d bytes, want %d", got, len(got), want)
		}
		header := 0
		for _, f := range s.fields {
			header += f.size
		}
		body := text[header:]
		if !s.scanner.Unseparated {
			_, body, _ = strings.Cut("\r\n"+text, "\r\n\r\n")
		}
		if s.edited != nil && !bytes.HasSuffix(got, []byte(body)) {
			t.Fatalf("%q does not end with the body of %q", got, text)
		}
	})
}

// scanMessage returns a session that has read the message. It returns false if the
// header is too large.
func scanMessage(text []byte) (*Session, bool) {
	s := new(Session)
	for len(text) > 0 {
		var kind mail.FieldPart
		var part []byte
		kind, part, text = s.scanner.Next(text)
		if s.addPart(kind, part) != nil {
			return nil, false
		}
	}
	if s.addPart(s.scanner.End()) != nil || s.sendField() != nil {
		return nil, false
	}
	return s, true
}

func newTestPeer(name string) *peer {
	return &peer{filter: &Filter{cfg: Config{Name: name}, counts: counts{verdicts: map[string]int64{}}}}
}

// FuzzReply checks that any reply of a filter becomes one line with a 4xx or 5xx code.
func FuzzReply(f *testing.F) {
	f.Add([]byte("550 5.7.1 text\x00"))
	f.Add([]byte("451-4.7.1 one\r\n451 4.7.1 two"))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := parseReply(data)
		if r == nil {
			return
		}
		if r.Code < 400 || r.Code > 599 {
			t.Fatalf("%q became a reply with the code %d", data, r.Code)
		}
		if r.Text == "" || strings.ContainsAny(r.String(), "\r\n\x00") {
			t.Fatalf("%q became %q", data, r.String())
		}
		if r.Enhanced[0] != byte('0'+r.Code/100) {
			t.Fatalf("%q became %q, where the codes differ", data, r.String())
		}
	})
}
