package smtpd

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"mailraft/smtpd/milter"
)

func TestSubmittedHeader(t *testing.T) {
	const (
		shared = "relay@example.net"
		app    = "app@host.example"
		signed = "DKIM-Signature: v=1;\n b=x\n"
		rest   = "Date: today\nMessage-ID: <1@a>\n"
		from   = "From: a@b.example\n"
	)
	long := "To: root" + strings.Repeat(",\n a@b.example", maxAddressText/10) + "\n"
	for _, c := range []struct{ rewrite, sender, header, want string }{
		{"", app, "From: Anna  <a@b.example>\n" + rest, "From: Anna  <a@b.example>\n" + rest},
		{"", app, "From: a@b.example; c@d.example\n" + rest, "From: a@b.example; c@d.example\n" + rest},
		{"", app, "From: Shop <Sales> <a@b.example>\n" + rest, "From: Shop <Sales> <a@b.example>\n" + rest},
		{"", app, "From: <Sales> a@b.example\n" + rest, "From: <Sales> a@b.example\n" + rest},
		{"", app, "From: Shop <Sales> <shop>\n" + rest, "From: \"Shop <Sales>\" <shop@example.org>\n" + rest},
		{"", app, rest, "From: <app@host.example>\n" + rest},
		{"", "", rest, "From: <MAILER-DAEMON@example.org>\n" + rest},
		{"", app, "From:\n" + rest, "From: <app@host.example>\n" + rest},
		{"", app, rest + "FROM : root\n (Cron Daemon)\n", "From: \"Cron Daemon\" <root@example.org>\n" + rest},
		{"", app, "From: \"root@host\" <root>\n" + rest, "From: \"root@host\" <root@example.org>\n" + rest},
		{"", app, "From: Office Scanner\n" + rest, "From: \"Office Scanner\" <app@host.example>\n" + rest},
		{"", app, "From: a@b.example\nDate:\nMessage-ID: \n \n", "Date: new\nMessage-ID: new\nFrom: a@b.example\n"},

		{"", app, "From: root\nTo: root\n" + rest, "From: <root@example.org>\nTo: root@example.org\n" + rest},
		{"", app, from + "To: a@b.example\nCC : x,\n\tOps <ops>\nCc: c@d.example\n" + rest,
			"CC : x@example.org,\n\tOps <ops@example.org>\nCc: c@d.example\n" + from + "To: a@b.example\n" + rest},
		{"", app, from + "Reply-To: help\nSender: www\n" + rest, "Sender: www@example.org\nReply-To: help@example.org\n" + from + rest},
		{"", app, from + "To: root\n" + signed + rest, from + "To: root\n" + signed + rest},
		{"", app, signed + "From: root\nTo: root\n" + rest, "From: <root@example.org>\nTo: root@example.org\n" + rest},
		{"", app, from + long + rest, from + long + rest},
		{shared, app, "From: relay@example.net\nSender: www\n" + rest, "From: relay@example.net\n" + rest},

		{shared, app, "From: Anna <a@b.example>\nSender: c@d.example\nReply-To:\n" + rest,
			"From: \"Anna\" <relay@example.net>\nReply-To: \"Anna\" <a@b.example>\n" + rest},
		{shared, app, "From: a@b.example\nFrom: e@f.example\nReply-To: c@d.example\n" + rest,
			"From: <relay@example.net>\nReply-To: c@d.example\n" + rest},
		{shared, app, "From: Shop <Relay@example.net>\n" + rest, "From: Shop <Relay@example.net>\n" + rest},
		{shared, app, rest, "From: <relay@example.net>\nReply-To: <app@host.example>\n" + rest},
		{shared, app, "From: relay@example.net, a@b.example\n" + rest, "From: <relay@example.net>\n" + rest},
		{shared, app, "From: relay@example.net\nFrom: a@b.example\n" + rest, "From: <relay@example.net>\n" + rest},
		{shared, shared, "From: Shop a@b.example\n" + rest, "From: \"Shop a@b.example\" <relay@example.net>\n" + rest},
		{shared, app, "From: Dr. =?windows-1251?B?yOLg7Q==?= <a@b.example>\nReply-To: c@d.example\n" + rest,
			"From: =?utf-8?b?RHIuINCY0LLQsNC9?= <relay@example.net>\nReply-To: c@d.example\n" + rest},
		{shared, app, "From: J\xfcrgen <a@b.example>\nReply-To: c@d.example\n" + rest,
			"From: =?utf-8?q?J=C3=BCrgen?= <relay@example.net>\nReply-To: c@d.example\n" + rest},
		{shared, "", signed + signed + "From: relay@example.net, a@b.example\n" + rest, "From: <relay@example.net>\n" + rest},
		{shared, app, signed + "From: relay@example.net\nSender: c@d.example\n" + rest, "From: relay@example.net\n" + rest},
		{shared, app, signed + "From: relay@example.net\n" + rest, signed + "From: relay@example.net\n" + rest},
		{"", app, signed + "From: root\n" + rest, "From: <root@example.org>\n" + rest},
		{shared, app, "From: " + strings.Repeat("\xfc", 12) + " <a@b.example>\nReply-To: c@d.example\n" + rest,
			"From:\n =?utf-8?q?" + strings.Repeat("=C3=BC", 10) + "?=\n =?utf-8?q?=C3=BC=C3=BC?=\n <relay@example.net>\n" +
				"Reply-To: c@d.example\n" + rest},
		{shared, "", rest, "From: <relay@example.net>\n" + rest},
		{shared, "", "From: Shop [test] <a@b.example>\n" + rest,
			"From: \"Shop [test]\" <relay@example.net>\nReply-To: \"Shop [test]\" <a@b.example>\n" + rest},
		{shared, app, "From: =?iso-8859-2?q?=A3ukasz?= <a@b.example>\nReply-To: c@d.example\n" + rest,
			"From: =?utf-8?q?=C5=81ukasz?= <relay@example.net>\nReply-To: c@d.example\n" + rest},
		{shared, app, "From: =?utf-8?q?a=0D=0ABcc:_x?= <a@b.example>\nReply-To: c@d.example\n" + rest,
			"From: \"a Bcc: x\" <relay@example.net>\nReply-To: c@d.example\n" + rest},
	} {
		for _, route := range []string{"DATA", "BDAT", "milter", "XFORWARD", "stranger"} {
			text := strings.ReplaceAll(c.header+"\nbody\n", "\n", "\r\n")
			m := submitBy(t, route, c.rewrite, c.sender, text)

			want, wantSender := strings.ReplaceAll(c.want+"\nbody\n", "\n", "\r\n"), c.sender
			if route == "XFORWARD" || route == "stranger" {
				want = text
			} else if c.rewrite != "" && c.sender != "" {
				wantSender = c.rewrite
			}
			got, err := m.delivered()
			if got = completed.ReplaceAllString(got, "$1: new\r\n"); got != want || err != nil {
				t.Errorf("%s, %q: got %q (%v), want %q", route, c.header, got, err, want)
			}
			if m.Envelope.ReversePath != wantSender || m.Envelope.OriginalSender() != c.sender {
				t.Errorf("%s, %q: envelope is %+v, want sender %q", route, c.header, m.Envelope, wantSender)
			}
		}
	}
}

func TestBccIsOnlyKeptInOthersSignedMail(t *testing.T) {
	const bcc, rest = "BCC: a@example.org,\r\n b@example.org\r\nResent-Bcc: c@example.org\r\n", "From: a@b.example\r\n"
	for route, isSubmitted := range map[string]bool{"DATA": true, "BDAT": true, "milter": true, "XFORWARD": false, "stranger": false} {
		for _, signature := range []string{"", "DKIM-Signature: b=x\r\n", "ARC-Message-Signature: b=x\r\n"} {
			m := submitBy(t, route, "", "a@b.example", bcc+rest+signature+"\r\nBcc: text\r\n")
			got, err := m.delivered()
			want := rest + signature + "\r\nBcc: text\r\n"
			if signature != "" && !isSubmitted {
				want = bcc + want
			}
			if err != nil || !strings.HasSuffix(got, want) || strings.Contains(strings.ToLower(strings.TrimSuffix(got, want)), "bcc:") {
				t.Errorf("%s: got %q (%v), want %q at the end and no other Bcc", route, got, err, want)
			}
		}
	}
}

func TestDoubledCRsLeaveMIMEPartsIntact(t *testing.T) {
	const text = "A:\r\nFrom: a@b.example\r\nDate: today\r\nMessage-ID: <1@a>\r\nContent-Type: multipart/mixed;\r\n boundary=p\r\n\r\n" +
		"--p\r\nContent-Type: text/plain\r\n\r\nTotal: 120\r\n--p--\r\n"
	for _, route := range []string{"DATA", "BDAT", "milter", "XFORWARD", "stranger"} {
		for _, end := range []string{"\r\r\n", "\r\r\r\n"} {
			m := submitBy(t, route, "", "a@b.example", strings.ReplaceAll(text, "\r\n", end))
			if got, err := m.delivered(); got != text {
				t.Errorf("%s, %q: got %q (%v)", route, end, got, err)
			}
		}
	}
}

func TestLineThatGrowsTooLongMayBeFolded(t *testing.T) {
	if m := submitBy(t, "DATA", "", "a@b.example", "To: "+strings.Repeat("root, ", 100)+"root\r\n\r\n"); !m.Envelope.MayFold {
		t.Error("MayFold isn't set")
	}
}

func TestOnlySubmittedMailMayBeFolded(t *testing.T) {
	for route, isSubmitted := range map[string]bool{"DATA": true, "BDAT": true, "milter": true, "XFORWARD": false, "stranger": false} {
		for _, length := range []int{998, 999} {
			m := submitBy(t, route, "", "a@b.example", strings.Repeat("z", length)+"\r\nz\r\n")
			if want := isSubmitted && length > 998; m.Envelope.MayFold != want {
				t.Errorf("%s, line of %d bytes: MayFold is %t", route, length, !want)
			}
		}
	}
}

// submitBy sends text to a new listener in the way that route names, and returns
// the queued message.
func submitBy(t *testing.T, route, rewrite, sender, text string) message {
	t.Helper()
	l := Listener{RewriteSender: rewrite}
	if route != "stranger" {
		l.RelayNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	}
	if route == "milter" {
		l.Milters = []*milter.Filter{newFakeMilter(t, 0).filter()}
	}
	commands := []string{"EHLO client.example\r\n"}
	if route == "XFORWARD" {
		commands = append(commands, "XFORWARD ADDR=[UNAVAILABLE]\r\n")
	}
	commands = append(commands, "MAIL FROM:<"+sender+">\r\n", "RCPT TO:<c@example.org>\r\n")
	if route == "BDAT" {
		commands = append(commands, "BDAT 3\r\n"+text[:3], fmt.Sprintf("BDAT %d LAST\r\n%s", len(text)-3, text[3:]))
	} else {
		commands = append(commands, "DATA\r\n", text+".\r\n")
	}

	q := &queue{}
	_, addrs := serve(t, testConfig(q), l)
	p := dialRaw(t, addrs[0])
	p.reply()
	for _, command := range commands {
		p.send(command)
		if r := p.reply(); r >= "4" {
			t.Fatalf("%s: %.50q: %s", route, command, r)
		}
	}
	return q.take()[0]
}
