package dsn

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/mail"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-message"

	queue "mailraft/internal/mail"
)

func newNotification() *Notification {
	return &Notification{
		Host: "m1.example.test", To: "sender@example.org", ID: queue.NewID(1_900_000_000_000, 5, 0), EnvelopeID: "env 1",
		Arrival: 1_900_000_000_000, Now: 1_900_000_100_000, Subject: "hello\r\nBcc: x", MessageID: "<1@example.org>",
		Original: []byte("From: sender@example.org\r\nSubject: hello\r\nMessage-ID: <1@example.org>\r\n"),
		Recipients: []Recipient{
			{Action: Failed, Final: "alice@example.test", ORCPT: "rfc822;Staff+all@example.test", Reply: queue.Reply{Code: 550, Enhanced: "5.1.1", Text: "no such user\r\nAction: delivered"}, Remote: "mx.example[192.0.2.1]:24", LastAttempt: 1_900_000_090_000, Tried: true, Index: 0},
			{Action: Failed, Final: "bob@example.test", Reply: queue.Reply{Code: 451, Enhanced: "4.4.7", Text: "delivery time expired, last reply: " + strings.Repeat("451 busy ", 40)}, LastAttempt: 1_900_000_090_000, Tried: true, Index: 3},
			{Action: Failed, Final: "gone@example.test", Reply: queue.Reply{Code: 550, Text: "unknown mailbox"}, Index: 4},
		},
	}
}

func write(t *testing.T, n *Notification) (string, Metadata) {
	t.Helper()
	var b bytes.Buffer
	w, err := n.Write(&b)
	if err != nil {
		t.Fatal(err)
	}
	return b.String(), w
}

type part struct{ kind, body string }

// readParts parses a DSN into its MIME parts.
func readParts(t *testing.T, text string) (parts []part) {
	t.Helper()
	e, err := message.Read(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	mr := e.MultipartReader()
	for {
		p, err := mr.NextPart()
		if errors.Is(err, io.EOF) {
			return parts
		}
		if err != nil {
			t.Fatal(err)
		}
		kind, _, _ := p.Header.ContentType()
		b, err := io.ReadAll(p.Body)
		if err != nil {
			t.Fatal(err)
		}
		parts = append(parts, part{kind, string(b)})
	}
}

func wantTypes(t *testing.T, parts []part, want ...string) {
	t.Helper()
	var got []string
	for _, p := range parts {
		got = append(got, p.kind)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("parts %q, want %q", got, want)
	}
}

func wantText(t *testing.T, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Errorf("missing %q in\n%s", want, text)
	}
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r >= 0x80 })
}

func TestOutputIsDeterministic(t *testing.T) {
	first, _ := write(t, newNotification())
	if second, _ := write(t, newNotification()); second != first {
		t.Errorf("first\n%s\nsecond\n%s", first, second)
	}
}

func TestHeader(t *testing.T) {
	text, written := write(t, newNotification())
	m, err := mail.ReadMessage(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	for field, want := range map[string]string{
		"From": "Mail Delivery System <MAILER-DAEMON@m1.example.test>", "To": "<sender@example.org>", "Auto-Submitted": "auto-replied",
		"Message-ID": written.Fields.MessageID, "Date": written.Fields.Date, "Subject": written.Fields.Subject, "In-Reply-To": "<1@example.org>",
	} {
		if got := m.Header.Get(field); got != want {
			t.Errorf("%s: %q, want %q", field, got, want)
		}
	}
	kind, params, _ := mime.ParseMediaType(m.Header.Get("Content-Type"))
	if kind != "multipart/report" || params["report-type"] != "delivery-status" {
		t.Errorf("content type %s %v", kind, params)
	}
}

func TestParts(t *testing.T) {
	text, written := write(t, newNotification())
	if written.UTF8 {
		t.Error("the DSN needs SMTPUTF8")
	}
	if !isASCII(text) {
		t.Error("the DSN is not ASCII")
	}
	if strings.Contains(strings.ReplaceAll(text, "\r\n", ""), "\n") {
		t.Error("a line does not end in CRLF")
	}
	parts := readParts(t, text)
	wantTypes(t, parts, "text/plain", "message/delivery-status", "text/rfc822-headers")
	if parts[2].body != string(newNotification().Original) {
		t.Errorf("original %q", parts[2].body)
	}
}

func TestWithoutOriginal(t *testing.T) {
	n := newNotification()
	n.Original, n.Whole = []byte("Subject: a\r\n\r\n--other\r\nbody\r\n--other--\r\n"), true
	whole, _ := write(t, n)
	n.Original = nil
	want, _ := write(t, n)

	for _, text := range []string{whole, want} {
		if got := string(WithoutOriginal([]byte(text))); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestStatusFields(t *testing.T) {
	text, _ := write(t, newNotification())
	groups := strings.Split(strings.TrimSuffix(readParts(t, text)[1].body, "\r\n"), "\r\n\r\n")
	want := []map[string]string{
		{"Reporting-Mta": "dns; m1.example.test", "Original-Envelope-Id": "env 1", "X-Mailraft-Queue-Id": newNotification().ID.String(), "Arrival-Date": "Sun, 17 Mar 2030 17:46:40 +0000"},
		{"Final-Recipient": "rfc822; alice@example.test", "Original-Recipient": "rfc822; Staff+all@example.test", "Action": "failed", "Status": "5.1.1", "Remote-Mta": "dns; mx.example[192.0.2.1]:24", "Diagnostic-Code": "smtp; 550 5.1.1 no such user??Action: delivered", "Last-Attempt-Date": "Sun, 17 Mar 2030 17:48:10 +0000"},
		{"Final-Recipient": "rfc822; bob@example.test", "Original-Recipient": "", "Action": "failed", "Status": "4.4.7", "Remote-Mta": ""},
		{"Final-Recipient": "rfc822; gone@example.test", "Status": "5.0.0", "Diagnostic-Code": "x-mailraft; 550 unknown mailbox", "Last-Attempt-Date": ""},
	}
	if len(groups) != len(want) {
		t.Fatalf("%d groups, want %d: %q", len(groups), len(want), groups)
	}
	for i, fields := range want {
		m, err := mail.ReadMessage(strings.NewReader(groups[i] + "\r\n\r\n"))
		if err != nil {
			t.Fatal(err)
		}
		for field, value := range fields {
			if got := m.Header.Get(field); got != value {
				t.Errorf("group %d, %s: %q, want %q", i, field, got, value)
			}
		}
	}
}

func TestDSNsForSameMessageHaveDifferentIDs(t *testing.T) {
	_, a := write(t, newNotification())
	n := newNotification()
	n.Recipients = n.Recipients[1:]
	if _, b := write(t, n); a.Fields.MessageID == b.Fields.MessageID {
		t.Errorf("both have Message-ID %s", a.Fields.MessageID)
	}
}

// RFC 6533 §3
func TestInternationalRecipient(t *testing.T) {
	n := newNotification()
	n.Recipients[0].Final = "jörg+x@example.test"
	n.Recipients[0].ORCPT = "utf-8;ж@example.test"
	n.Recipients[0].Reply.Text = "kein Empfänger"

	t.Run("ASCII sender", func(t *testing.T) {
		text, written := write(t, n)
		if written.UTF8 {
			t.Error("the DSN needs SMTPUTF8")
		}
		if !isASCII(text) {
			t.Error("the DSN is not ASCII")
		}
		parts := readParts(t, text)
		wantTypes(t, parts, "text/plain", "message/delivery-status", "text/rfc822-headers")
		wantText(t, parts[1].body, `Final-Recipient: utf-8; j\x{F6}rg\x{2B}x@example.test`)
		wantText(t, parts[1].body, `Original-Recipient: utf-8; \x{436}@example.test`)
		wantText(t, parts[1].body, "kein Empf?nger")
	})
	t.Run("international sender", func(t *testing.T) {
		n.To = "süd@example.org"
		text, written := write(t, n)
		if !written.UTF8 {
			t.Error("the DSN does not need SMTPUTF8")
		}
		parts := readParts(t, text)
		wantTypes(t, parts, "text/plain", "message/global-delivery-status", "message/global-headers")
		wantText(t, parts[1].body, "Final-Recipient: utf-8; jörg+x@example.test")
		wantText(t, parts[0].body, "kein Empfänger")
	})
}

// The subject is determined by the first action in this list that the DSN contains.
func TestActions(t *testing.T) {
	all := []Recipient{
		{Action: Failed, Final: "a@x.test", Reply: queue.Reply{Code: 451, Enhanced: "2.0.0", Text: "odd"}, Tried: true},
		{Action: Delayed, Final: "b@x.test", Index: 1},
		{Action: Delivered, Final: "c@x.test", Reply: queue.Reply{Code: 250, Enhanced: "2.1.5", Text: "saved"}, Remote: "mbox", Tried: true, Index: 2},
		{Action: Relayed, Final: "d@x.test", Reply: queue.Reply{Code: 250, Text: "ok"}, Tried: true, Index: 3},
		{Action: Expanded, Final: "staff@x.test", Index: 4},
	}
	for i, want := range []struct{ subject, status string }{
		{"Undelivered mail returned to sender", "Action: failed\r\nStatus: 4.0.0\r\nDiagnostic-Code: smtp; 451 2.0.0 odd\r\n"},
		{DelayedSubject, "Action: delayed\r\nStatus: 4.0.0\r\nWill-Retry-Until: Tue, 19 Mar 2030 17:46:40 +0000\r\n"},
		{"Successful mail delivery report", "Action: delivered\r\nStatus: 2.1.5\r\nRemote-MTA: dns; mbox\r\n"},
		{"Successful mail delivery report", "Action: relayed\r\nStatus: 2.0.0\r\n"},
		{"Successful mail delivery report", "Action: expanded\r\nStatus: 2.0.0\r\n"},
	} {
		n := newNotification()
		n.Recipients, n.Expires = all[i:], n.Arrival.Add(48*time.Hour)
		text, written := write(t, n)
		if written.Fields.Subject != want.subject {
			t.Errorf("%s: subject %q, want %q", all[i].Action, written.Fields.Subject, want.subject)
		}
		wantText(t, readParts(t, text)[1].body, want.status)
	}
}

func TestReadMessage(t *testing.T) {
	const small = "Subject: x\r\n\r\nbody\r\n"
	boundary := "--=_" + newNotification().hashRecipients() + "_" + newNotification().ID.String()
	for name, c := range map[string]struct {
		text            string
		whole, eightBit bool
	}{
		"small message":      {small, true, false},
		"8-bit text":         {small + "grün\r\n", true, true},
		"larger than 50 KiB": {small + strings.Repeat("0123456789\r\n", 5_000), false, false},
		"long line":          {small + strings.Repeat("x", 1200) + "\r\n", false, false},
		"LF without CR":      {small + "a\nb\r\n", false, false},
		"NUL":                {small + "\x00\r\n", false, false},
		"incomplete line":    {small + "end", false, false},
		"our boundary":       {small + boundary + "\r\nx\r\n", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNotification()
			var err error
			if n.Original, n.Whole, err = ReadMessage(strings.NewReader(c.text), int64(len(c.text))); err != nil {
				t.Fatal(err)
			}
			if n.Whole != c.whole {
				t.Errorf("whole: %t, want %t", n.Whole, c.whole)
			}
			text, written := write(t, n)
			if written.EightBit != c.eightBit {
				t.Errorf("needs 8BITMIME: %t, want %t", written.EightBit, c.eightBit)
			}
			parts := readParts(t, text)
			want := part{"text/rfc822-headers", "Subject: x\r\n"}
			if c.whole {
				want = part{"message/rfc822", c.text}
			}
			if len(parts) != 3 || parts[2] != want {
				t.Errorf("parts %q, want the last to be %q", parts, want)
			}
		})
	}
}

func TestReadHeader(t *testing.T) {
	for in, want := range map[string]string{
		"A: b\r\nC: d\r\n\r\nbody\r\n": "A: b\r\nC: d\r\n",
		"\r\nbody\r\n":                 "",
		"A: b\r\nno end":               "A: b\r\n",
		"":                             "",
	} {
		if got, err := ReadHeader(strings.NewReader(in)); err != nil || string(got) != want {
			t.Errorf("%q: %q, %v", in, got, err)
		}
	}
}

func TestLongHeaderIsTruncatedAtLineEnd(t *testing.T) {
	const line = "X: 0123456789\r\n"
	got, err := ReadHeader(strings.NewReader(strings.Repeat(line, 10_000)))
	if err != nil {
		t.Fatal(err)
	}
	if want := maxHeader / len(line) * len(line); len(got) != want {
		t.Errorf("%d bytes, want %d", len(got), want)
	}
}

func TestUnusualOriginalHeader(t *testing.T) {
	n := newNotification()
	n.Original = []byte("Subject: \xff\xfe 8-bit\r\nX-Long: " + strings.Repeat("x", 3000) + "\r\n.\r\n=_" + n.hashRecipients() + "\r\n")
	text, _ := write(t, n)
	if got := readParts(t, text)[2].body; got != string(n.Original) {
		t.Errorf("original %q", got)
	}
	wantShortLines(t, text)
}

func TestDSNWithoutOriginal(t *testing.T) {
	n := newNotification()
	n.Original = nil
	text, _ := write(t, n)
	wantTypes(t, readParts(t, text), "text/plain", "message/delivery-status")
}

// Every DSN must be parseable and list the right recipients, whatever text it contains.
func FuzzNotification(f *testing.F) {
	f.Add("a@x.test", "rfc822;b@x.test", "no such user", "5.1.1", "env", "<1@x>", "subject", []byte("A: b\r\n"), true)
	f.Add("jörg@x.test", "utf-8;ж@x.test", "a\r\n\r\nAction: delivered", "x", "e\r\n", "<\n>", "\x00", []byte("\xff\r\n\r\n--"), false)
	f.Fuzz(func(t *testing.T, final, original, reply, enhanced, envelope, id, subject string, body []byte, international bool) {
		n := newNotification()
		n.Recipients = []Recipient{{Action: Failed, Final: final, ORCPT: original, Remote: reply, Tried: true,
			Reply: queue.Reply{Code: 550, Enhanced: enhanced, Text: reply}}, {Action: Delivered, Final: "ok@x.test", Index: 1}}
		n.EnvelopeID, n.MessageID, n.Subject = envelope, id, subject
		if international {
			n.To = "ü@x.test"
		}
		var err error
		if n.Original, n.Whole, err = ReadMessage(bytes.NewReader(body), int64(len(body))); err != nil {
			t.Fatal(err)
		}
		text, _ := write(t, n)
		if _, err := mail.ReadMessage(strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
		parts := readParts(t, text)
		if len(parts) != 2 && (len(parts) != 3 || len(n.Original) == 0) {
			t.Fatalf("%d parts: %q", len(parts), parts)
		}
		groups := strings.Split(strings.TrimSuffix(parts[1].body, "\r\n"), "\r\n\r\n")
		if len(groups) != 3 {
			t.Fatalf("%d groups: %q", len(groups), parts[1].body)
		}
		for i, action := range []string{"", "failed", "delivered"} {
			g, err := mail.ReadMessage(strings.NewReader(groups[i] + "\r\n\r\n"))
			if err != nil || len(g.Header["Action"]) != min(i, 1) || g.Header.Get("Action") != action {
				t.Fatalf("group %d: %v, %q", i, err, groups[i])
			}
		}
	})
}

func TestDSNIsReadableByPython(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	text, written := write(t, newNotification())
	cmd := exec.Command(python, "-c", `
import sys, json, email, email.policy
m = email.message_from_bytes(sys.stdin.buffer.read(), policy=email.policy.default)
p = list(m.iter_parts())
print(json.dumps({"type": m.get_content_type(), "id": m["Message-ID"], "defects": [str(d) for x in m.walk() for d in x.defects],
  "groups": [dict(g.items()) for g in p[1].get_payload()], "kinds": [x.get_content_type() for x in p]}))`)
	cmd.Stdin = strings.NewReader(text)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var got struct {
		Type, ID       string
		Defects, Kinds []string
		Groups         []map[string]string
	}
	if err := json.Unmarshal(out, &got); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got.Type != "multipart/report" {
		t.Errorf("type %s", got.Type)
	}
	if got.ID != written.Fields.MessageID {
		t.Errorf("Message-ID %s, want %s", got.ID, written.Fields.MessageID)
	}
	if len(got.Defects) != 0 {
		t.Errorf("defects %v", got.Defects)
	}
	if len(got.Groups) != 4 || got.Groups[1]["Status"] != "5.1.1" {
		t.Errorf("groups %v", got.Groups)
	}
}
