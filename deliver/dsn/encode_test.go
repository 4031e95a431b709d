package dsn

import (
	"regexp"
	"strings"
	"testing"

	queue "mailraft/internal/mail"
)

var encodedStatus = regexp.MustCompile(`message/(global-)?delivery-status\r\nContent-Transfer-Encoding: [^78].*`)

// Untrusted text must not break out of its field, whichever characters a parser
// treats as line endings.
func TestHostileText(t *testing.T) {
	const bad = "x\r\nAction: delivered\r\n\r\nFinal-Recipient: rfc822; z\u0085Action: delayed\u2028Status: 2.0.0\u2029\x00\x1b[2J"
	for name, change := range map[string]func(*Notification, *Recipient){
		"reply":             func(_ *Notification, r *Recipient) { r.Reply.Text = bad },
		"reply of one word": func(_ *Notification, r *Recipient) { r.Reply.Text = strings.Repeat("x", 3000) },
		"enhanced code":     func(_ *Notification, r *Recipient) { r.Reply.Enhanced = "5.1.1" + bad },
		"server":            func(_ *Notification, r *Recipient) { r.Remote = bad },
		"long server name":  func(_ *Notification, r *Recipient) { r.Remote = strings.Repeat("h", 3000) },
		"ORCPT":             func(_ *Notification, r *Recipient) { r.ORCPT = "rfc822;" + bad },
		"type of ORCPT":     func(_ *Notification, r *Recipient) { r.ORCPT = bad + ";a@x.test" },
		"long ORCPT": func(_ *Notification, r *Recipient) {
			r.ORCPT = "utf-8;" + strings.Repeat("ж", queue.MaxORCPT/2-3)
		},
		"recipient": func(_ *Notification, r *Recipient) { r.Final = `"a` + bad + `"@x.test` },
		"long recipient": func(_ *Notification, r *Recipient) {
			r.Final = strings.Repeat("ж", 32) + "@" + strings.Repeat("ж", 120) + ".test"
		},
		"ENVID":        func(n *Notification, _ *Recipient) { n.EnvelopeID = bad },
		"subject":      func(n *Notification, _ *Recipient) { n.Subject = bad },
		"long subject": func(n *Notification, _ *Recipient) { n.Subject = strings.Repeat("ж", 3000) },
		"Message-ID":   func(n *Notification, _ *Recipient) { n.MessageID = "<" + bad + ">" },
	} {
		for _, to := range []string{"sender@example.org", "süd@example.org"} {
			t.Run(name+" to "+to, func(t *testing.T) {
				n := newNotification()
				n.To, n.Recipients = to, n.Recipients[:1]
				change(n, &n.Recipients[0])
				text, _ := write(t, n)
				header, _, _ := strings.Cut(text, "\r\n\r\n")
				if strings.Contains(header, "\nAction") || strings.Contains(header, "\nFinal") {
					t.Errorf("the text injected header fields:\n%s", header)
				}
				wantShortLines(t, text)
				if found := encodedStatus.FindString(text); found != "" {
					t.Errorf("the status part is encoded: %s", found)
				}

				parts := readParts(t, text)
				lines := strings.FieldsFunc(parts[1].body, func(r rune) bool { return strings.ContainsRune("\r\n\u0085\u2028\u2029", r) })
				count := map[string]int{}
				for _, l := range lines {
					field, _, _ := strings.Cut(l, ":")
					count[field]++
				}
				for _, field := range []string{"Action", "Final-Recipient", "Status"} {
					if count[field] != 1 {
						t.Errorf("got %d %s fields in %q", count[field], field, parts[1].body)
					}
				}
				if strings.ContainsAny(parts[0].body+parts[1].body, "\x00\x1b") {
					t.Errorf("control characters in %q", parts[0].body+parts[1].body)
				}
			})
		}
	}
}

func wantShortLines(t *testing.T, text string) {
	t.Helper()
	for l := range strings.Lines(text) {
		if len(l) > maxLine {
			t.Errorf("line of %d bytes: %.60s", len(l), l)
		}
	}
}
