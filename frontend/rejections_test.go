package frontend

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

func TestFrontEndReportsOnlyWhatItRejectsItself(t *testing.T) {
	tb := newTestbed(t, 2, func(c *Config) { c.SMTP.Limits.RecipientsMax = 1 })
	c := tb.greet()
	for range 2 {
		expect(t, c.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<no@b1.example>\r\nRCPT TO:<bob@b1.example>\r\nRCPT TO:<carl@b1.example>\r\nRSET\r\n", 5),
			"250", "550", "250", textOf(reply.TooManyRecipients), "250")
	}
	b, second := tb.frontend.boundary, tb.members["b1m2"]
	for _, m := range tb.members {
		m.set(func() { m.refusesReports = true })
	}
	b.sendRejections(t.Context())
	second.set(func() { second.refusesReports = false })
	b.sendRejections(t.Context())
	b.sendRejections(t.Context())
	if len(second.rejected) != 1 {
		t.Fatalf("the member got %+v", second.rejected)
	}
	r := second.rejected[0]
	if r.Recipient != "carl@b1.example" || r.Sender != "a@b.example" || r.Client != "127.0.0.1" || r.Attempts != 2 || r.Session == "" {
		t.Errorf("the member got %+v", r)
	}
}

func TestMembersRecordTheirOwnRejections(t *testing.T) {
	tb := newTestbed(t, 1)
	m := tb.members["b1m1"]
	c := tb.greet()
	expect(t, c.send("MAIL FROM:<a@b.example>\r\nRCPT TO:<no@b1.example>\r\nRCPT TO:<bob@b1.example>\r\n", 3), "250", "550", "250")
	m.set(func() { m.beginErr = mail.Replyf(452, "4.3.1", "full") })
	expect(t, c.send("DATA\r\n", 1), "452")
	m.set(func() { m.beginErr, m.commitErr = nil, mail.Replyf(552, "5.3.4", "too large") })
	expect(t, c.send("RSET\r\n"+envelope+"DATA\r\n", 4), "250", "250", "250", "354")
	expect(t, c.send(dottedMessage, 1), "552")
	if list := tb.frontend.boundary.rejected.removeAll(); len(list) > 0 {
		t.Errorf("the front end reports what the member has recorded: %+v", list)
	}
}

func TestReportsOfAFloodAreBounded(t *testing.T) {
	f := &Frontend{boundary: &boundary{}}
	const n = 100_000
	for i := range n {
		f.recordRejection(mail.Trace{Address: fmt.Sprint("2001:db8::", i)}, mail.Envelope{}, "421 4.7.0 too many sessions")
	}
	list, sum := f.boundary.rejected.removeAll(), 0
	for _, r := range list {
		sum += r.Attempts
	}
	if len(list) > rejectionsMax+1 || sum != n {
		t.Errorf("%d items with %d attempts, expected %d", len(list), sum, n)
	}
}

func TestLongReportsReachTheMember(t *testing.T) {
	tb := newTestbed(t, 1)
	address := strings.Repeat("&", 250) // JSON needs six bytes for each character
	for i := range rejectionsMax {
		tb.frontend.recordRejection(mail.Trace{Address: "192.0.2.1"},
			mail.Envelope{ReversePath: address, Recipients: []string{fmt.Sprint(address, i)}}, "501 5.1.3 malformed address")
	}
	m, recipients := tb.members["b1m1"], map[string]bool{}
	tb.waitUntil("the member has all rejections", func() bool { // a report that takes too long is sent again
		tb.frontend.boundary.sendRejections(t.Context())
		m.set(func() {
			for _, r := range m.rejected {
				recipients[r.Recipient] = true
			}
		})
		return len(recipients) == rejectionsMax
	})
}
