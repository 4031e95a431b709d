package member

import (
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"mailraft/fsm/command"
	"mailraft/member/config"
	"mailraft/smtpd/ingress"
)

// variableHeaders matches the headers that differ between runs: the member's
// Received header and stamp.
var variableHeaders = regexp.MustCompile(`Received: from [^;]*;\r\n\t.*\r\nX-Mailraft-Id: .*\r\n`)

// If a message has no header, or no blank line after it, its text must not run
// into the headers that mailraft prepends, or mail clients would show an empty
// message. Recipients also must not see another server's Return-Path, or a Bcc
// header unless someone else has signed it.
func TestDeliveredHeader(t *testing.T) {
	h := newTestBoundary(t, 1, func(c *config.Config) {
		c.SMTP.Listeners = []ingress.Listener{{Listen: freeAddr(t), Role: "internal", RelayNetworks: []string{"127.0.0.0/8"}}}
	})
	outside, ours := h.members[0].smtpPorts.Addrs()[0], h.members[0].smtpPorts.Addrs()[1]
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	const signature = "DKIM-Signature: v=1\r\n"
	const hidden = "Return-Path: <forged@bank.example>\r\nDate: x\r\nBcc: carol@example.test\r\nMessage-ID: <1@a>\r\n\r\nbody\r\n"
	for _, c := range []struct{ user, by, sent, delivered string }{
		{"bob", ours, hidden, "From: <s@example.org>\r\nDate: x\r\nMessage-ID: <1@a>\r\n\r\nbody\r\n"},
		{"unsigned", outside, hidden, "Date: x\r\nMessage-ID: <1@a>\r\n\r\nbody\r\n"},
		{"signed", outside, signature + hidden, signature + "Date: x\r\nBcc: carol@example.test\r\nMessage-ID: <1@a>\r\n\r\nbody\r\n"},
		{"normal", outside, "Subject: x\r\n\r\nbody\r\n", "Subject: x\r\n\r\nbody\r\n"},
		{"device", outside, "FIRE ALARM at 13:05\r\n", "\r\nFIRE ALARM at 13:05\r\n"},
		{"scanner", outside, "Subject: x\r\nThe scan has finished:\r\n3 hosts\r\n", "Subject: x\r\n\r\nThe scan has finished:\r\n3 hosts\r\n"},
		{"sensor", outside, "  41 C\r\n", "\r\n  41 C\r\n"},
	} {
		to := c.user + "@example.test"
		if err := smtp.SendMail(c.by, nil, "s@example.org", []string{to}, []byte(c.sent)); err != nil {
			t.Fatal(err)
		}
		var files []string
		h.until("mail for "+c.user+" arrives", func() bool {
			files, _ = filepath.Glob(filepath.Join(h.mail(), "example.test", c.user, "new", "*"))
			return len(files) == 1
		})
		got, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		want := "Return-Path: <s@example.org>\r\nDelivered-To: " + to + "\r\n[trace]\r\n" + c.delivered
		if got := variableHeaders.ReplaceAllString(string(got), "[trace]\r\n"); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", c.user, got, want)
		}
	}
}
