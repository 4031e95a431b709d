package wire

import (
	"strings"
	"testing"
	"time"
)

func TestCommandsAreNormalized(t *testing.T) {
	c, _ := chop(nil, 1, Config{DefaultDomain: "example.org"})
	for _, tt := range []struct{ in, want string }{
		{"RCPT TO:<postmaster>", "RCPT TO:<postmaster@example.org>"},
		{"rcpt to: <PostMaster> X=Y", "rcpt to:<PostMaster@example.org> X=Y"},
		{`RCPT TO:<"postmaster">`, "RCPT TO:<postmaster@example.org>"},
		{"MAIL FROM:<root>", "MAIL FROM:<root@example.org>"},
		{"MAIL FROM:<a..b>", `MAIL FROM:<"a..b"@example.org>`},
		{"MAIL FROM:<a..b@c.example>", `MAIL FROM:<"a..b"@c.example>`},
		{"MAIL FROM:<a.@c.example>", `MAIL FROM:<"a."@c.example>`},
		{"MAIL FROM:< a@b.example\t> SIZE=1", "MAIL FROM:<a@b.example> SIZE=1"},
		{"MAIL FROM:<<a@b.example>>SIZE=1", "MAIL FROM:<a@b.example> SIZE=1"},
		{"MAIL FROM:a@b.example SIZE=1", "MAIL FROM:<a@b.example> SIZE=1"},
		{"MAIL FROM: < >", "MAIL FROM:<>"},

		// Display names, with the same results as Postfix 3.7.
		{"MAIL FROM:<A B <a@b.example>> SIZE=5", "MAIL FROM:<a@b.example> SIZE=5"},
		{`RCPT TO:<"B, <A>" <a@b.example>>`, "RCPT TO:<a@b.example>"},
		{"RCPT TO:<x@y.example <a@b.example>>", "RCPT TO:<a@b.example>"},
		{"RCPT TO:<N <a@b.example> >", "RCPT TO:<a@b.example>"},
		{"RCPT TO:<a@b.example (Name)>", "RCPT TO:<a@b.example>"},
		{"RCPT TO:Name<a@b.example>", "RCPT TO:<a@b.example>"},
		{"MAIL FROM:<Name <root>>", "MAIL FROM:<root@example.org>"},
		{"MAIL FROM:<Name <>>", "MAIL FROM:<>"},
		{"RCPT TO:Name <a@b.example>", ""},
		{"RCPT TO:<Name <a@b.example>", ""},
		{"RCPT TO:<B, A <a@b.example>>", ""},
		{"RCPT TO:<A <a@b.example>, B <c@b.example>>", ""},

		{`RCPT TO:<"a <b@c>> (d)>"@e.example>`, ""},
		{"MAIL FROM:", ""},
		{"MAIL FROM:SIZE=1", ""},
		{"MAIL FROM:<a b@c.example>", ""},
		{"MAIL FROM:<a@b@c.example>", ""},
		{"MAIL FROM:<a@b.example", ""},
		{"RCPT TO:root", ""},
		{"RCPT TO:<@r1>", ""},
		{"RCPT TO:", ""},
		{"RCPT", ""},

		{"MAIL FROM:<a@b> SIZE=4294967295", ""},
		{"MAIL FROM:<a@b> SIZE=4294967296", "MAIL FROM:<a@b> SIZE=4294967295"},
		{"MAIL FROM:<a@b> BODY=7BIT size=99999999999999999999999 SMTPUTF8", "MAIL FROM:<a@b> BODY=7BIT SIZE=4294967295 SMTPUTF8"},
		{"MAIL FROM:<a@b> SIZE=-1", ""},
		{"MAIL FROM:<a@b> SIZE=", ""},
		{`MAIL FROM:<" SIZE=99999999999 "@b>`, ""},
		{"MAIL SIZE=99999999999", ""},

		{"MAIL FROM:<a@b> AUTH=x=y+ BODY=7BIT", "MAIL FROM:<a@b> BODY=7BIT"},
		{"MAIL FROM:<a@b> ENVID=a=b+2Bc+", "MAIL FROM:<a@b> ENVID=a+3Db+2Bc+2B"},
		{"MAIL FROM:<a@b> ENVID=a+0D+0Ab", "MAIL FROM:<a@b>"},
		{"MAIL FROM:<a@b> ENVID=" + strings.Repeat("x", 101), "MAIL FROM:<a@b>"},
		{"RCPT TO:<a@b> ORCPT=rfc822;a=b@c", "RCPT TO:<a@b> ORCPT=rfc822;a+3Db@c"},
		{"RCPT TO:<a@b> ORCPT=rfc822;a+tag@c", "RCPT TO:<a@b> ORCPT=rfc822;a+2Btag@c"},
		{"RCPT TO:<a@b> ORCPT=a@c", "RCPT TO:<a@b> ORCPT=rfc822;a@c"},
		{`RCPT TO:<a@b> ORCPT=utf-8;j\x{F6}rg+\x{3D}@c`, `RCPT TO:<a@b> ORCPT=utf-8;jörg\x{2B}\x{3D}@c`},
		{"RCPT TO:<a@b> ORCPT=x400;a NOTIFY=NEVER", "RCPT TO:<a@b> NOTIFY=NEVER"},
		{"RCPT TO:<a@b> ORCPT=rfc822;a+0D+0Ab", "RCPT TO:<a@b>"},
		{"RCPT TO:<a@b> ORCPT=rfc822;+FF", "RCPT TO:<a@b>"},
		{`RCPT TO:<a@b> ORCPT=utf-8;\x{0A}`, "RCPT TO:<a@b>"},
		{"RCPT TO:<a@b> ORCPT=rfc822;" + strings.Repeat("x", 500), "RCPT TO:<a@b>"},
	} {
		if tt.want == "" {
			tt.want = tt.in
		}
		got := c.normalizeCommand(tt.in[:4], tt.in)
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.in, got, tt.want)
		}
		if again := c.normalizeCommand(got[:4], got); again != got {
			t.Errorf("%s: %s became %s the second time", tt.in, got, again)
		}
	}
}

func TestSplitCommand(t *testing.T) {
	for _, tt := range []struct{ line, path, parameters string }{
		{"MAIL FROM:<a@b> SIZE=1", "a@b", "SIZE=1"},
		{"MAIL FROM: <a@b>", "a@b", ""},
		{"MAIL FROM:<>", "", ""},
		{"RCPT TO:a@b NOTIFY=NEVER", "a@b", "NOTIFY=NEVER"},
		{"RCPT TO:<@r1,@r2:a@b>", "a@b", ""},
		{"RCPT TO:<@r1>", "none", ""},
		{`RCPT TO:<"a>b"@c> X=<y>`, `"a>b"@c`, "X=<y>"},
		{`RCPT TO:<"a\">b"@c>`, `"a\">b"@c`, ""},
		{`RCPT TO:<"a\>`, "none", ""},
		{"RCPT TO:<a@b", "none", ""},
	} {
		path, parameters, ok := SplitCommand(tt.line)
		if !ok {
			path = "none"
		}
		if path != tt.path || parameters != tt.parameters {
			t.Errorf("%s: got %q and %q, want %q and %q", tt.line, path, parameters, tt.path, tt.parameters)
		}
	}
}

// An idle connection should keep only its small buffer, even after a message
// and many replies.
func TestIdleConnectionIsSmall(t *testing.T) {
	c, _ := chop([]byte("NOOP\r\n"), 4096, Config{})
	c.useLargeBuffer()
	c.outbuf = append(c.outbuf, make([]byte, flushThreshold)...)
	buf := make([]byte, 4096)
	if _, err := c.Read(buf); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(buf); err == nil {
		t.Fatal("want the end of the input")
	}
	if c.largeBuf != nil || cap(c.buf) != maxLine || cap(c.outbuf) > 4<<10 {
		t.Errorf("the buffers have %d and %d bytes", cap(c.buf), cap(c.outbuf))
	}
}

// The server's processing time doesn't count against the client's transfer rate.
func TestPaceCountsWaitingOnly(t *testing.T) {
	c, ch := chop([]byte(strings.Repeat("x", 1000)), 10, Config{})
	p := c.newPace()
	for len(ch.in) > 0 {
		if err := c.fillMessage(&p, phaseReceiving); err != nil {
			t.Fatal(err)
		}
		c.readPos = c.writePos
	}
	if p.bytes != 1000 || p.waited > time.Minute {
		t.Errorf("%+v", p)
	}
}

func TestKeywords(t *testing.T) {
	c, _ := chop(nil, 1, Config{DisableSMTPUTF8: true, MaxSize: func() int64 { return 7 }})
	got := strings.Join(c.ehloKeywords([]string{"PIPELINING", "SMTPUTF8", "SIZE", "LIMITS RCPTMAX=1"}), ",")
	if got != "PIPELINING,SIZE 7,LIMITS RCPTMAX=1" {
		t.Error(got)
	}
}
