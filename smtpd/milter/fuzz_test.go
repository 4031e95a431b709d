package milter

import (
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// FuzzChanges requests arbitrary changes. They must never split a header field
// in two or move the boundary between the headers and the body.
func FuzzChanges(f *testing.F) {
	f.Add("Subject: x\r\nTo: y\r\n\r\nbody\r\n", []byte("m\x00\x00\x00\x01Subject\x00new\x00"), []byte("i\x00\x00\x00\x02A\x00b\n\tc\x00"))
	f.Add("no header", []byte("hA\x00b\nEvil: x\x00"), []byte("m\x00\x00\x00\x00To\x00\x00"))
	f.Add("a: b\r\n", []byte("+<a@b.c>\x00"), []byte("e<>\x00"))
	f.Add("", []byte("qwhy\x00"), []byte("-x\x00"))
	f.Fuzz(func(t *testing.T, text string, one, two []byte) {
		text = strings.ReplaceAll(strings.ReplaceAll(text, "\r", ""), "\n", "\r\n")
		if text != "" && !strings.HasSuffix(text, "\r\n") {
			text += "\r\n" // a received message always ends in CRLF
		}
		if len(one) == 0 || len(two) == 0 {
			return
		}
		s := &Session{header: make(header, 1)}
		defer s.Abort()
		if _, err := s.Write([]byte(text)); err != nil {
			return
		}
		var body strings.Builder
		if err := s.spool.copySpan(&body, s.body); err != nil {
			t.Fatal(err)
		}
		p := &peer{filter: &Filter{state: State{Verdicts: map[string]int64{}}}}
		if s.applyChanges(p, &changeList{changes: []change{{one[0], one[1:]}, {two[0], two[1:]}}}) != nil {
			return
		}
		got := copyMessage(t, s)
		var scanner mail.FieldScanner
		rest := []byte(got)
		fields := 0
		for scanner.InHeader() && len(rest) > 0 {
			var kind mail.FieldPart
			if kind, _, rest = scanner.Next(rest); kind == mail.PartField {
				fields++
			}
		}
		if want := len(s.header) - 1; fields != want {
			t.Fatalf("%q has %d fields, want %d", got, fields, want)
		}
		if string(rest) != body.String() {
			t.Fatalf("%q does not have the body of %q", got, text)
		}
	})
}

// FuzzReply checks that any filter reply becomes a single line with a 4xx or 5xx code.
func FuzzReply(f *testing.F) {
	f.Add([]byte("550 5.7.1 text\x00"))
	f.Add([]byte("451-4.7.1 one\r\n451 4.7.1 two"))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := parseReply(data)
		if r == nil {
			return
		}
		if r.Code < 400 || r.Code > 599 {
			t.Fatalf("%q became a reply with code %d", data, r.Code)
		}
		if r.Text == "" || strings.ContainsAny(r.String(), "\r\n\x00") {
			t.Fatalf("%q became %q", data, r.String())
		}
		if r.Enhanced[0] != byte('0'+r.Code/100) {
			t.Fatalf("%q became %q, whose codes don't match", data, r.String())
		}
	})
}
