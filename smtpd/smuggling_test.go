package smtpd

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/deliver"
	"mailraft/deliver/remote"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// evil is the payload that follows a fake end-of-data sequence. A server that
// falls for the sequence would run these commands.
const evil = "MAIL FROM:<evil@b.example>\r\nRCPT TO:<victim@example.org>\r\nDATA\r\nSubject: smuggled\r\n\r\nx"

// smuggling lists the known SMTP smuggling sequences (SEC Consult, December
// 2023, and later findings), which some servers treat as the end of a message.
// We only accept CRLF "." CRLF. Everything before it must be stored as text or
// rejected, and never run as commands.
var smuggling = []struct {
	name, in string // text after DATA, without the real terminator
	want     string // stored text
}{
	{"LF.LF", "a\n.\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"LF.CRLF", "a\n.\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"CRLF.LF", "a\r\n.\n" + evil, "a\r\n\r\n" + evil + "\r\n"},
	{"LF.CR", "a\n.\r" + evil, "a\r\n. " + evil + "\r\n"},
	{"CR.CR", "a\r.\r" + evil, "a . " + evil + "\r\n"},
	{"CR.LF", "a\r.\n" + evil, "a .\r\n" + evil + "\r\n"},
	{"CR.CRLF", "a\r.\r\n" + evil, "a .\r\n" + evil + "\r\n"},
	{"CRLF.CR", "a\r\n.\r" + evil, "a\r\n " + evil + "\r\n"},
	{"CRLF.CRCRLF", "a\r\n.\r\r\n" + evil, "a\r\n\r\n" + evil + "\r\n"},
	{"CRCRLF.CRLF, stuffed", "a\r\r\n..\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"LFCR.CRLF", "a\n\r.\r\n" + evil, "a\r\n .\r\n" + evil + "\r\n"},
	{"CRCRLF", "a\r\r\nb", "a\r\nb\r\n"},
	{"several CRs", "a\r\r\r\n\r\r\r\r\nb\r\rc", "a\r\n\r\nb  c\r\n"},
	{"too many CRs", "a" + strings.Repeat("\r", 102) + "\nb", "a  \r\nb\r\n"},
	{"LF.CRCRLF", "a\n.\r\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"LFLF", "a\n\nb", "a\r\n\r\nb\r\n"},
	{"LFCR", "a\n\rb", "a\r\n b\r\n"},
	{"LF..CRLF", "a\n..\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"LF.text and LF..text", "a\n.b\n..c\n...d", "a\r\n.b\r\n.c\r\n..d\r\n"},
	{"CRs at the end", "a\r\r", "a\r\n"},
	{"CRLF NUL.CRLF", "a\r\n\x00.\r\n" + evil, "a\r\n .\r\n" + evil + "\r\n"},
	{"CRLF.NUL CRLF", "a\r\n.\x00\r\n" + evil, "a\r\n \r\n" + evil + "\r\n"},
	{"CRLF.CR NUL LF", "a\r\n.\r\x00\n" + evil, "a\r\n  \r\n" + evil + "\r\n"},
	{"CR NUL LF.CRLF", "a\r\x00\n.\r\n" + evil, "a  \r\n.\r\n" + evil + "\r\n"},
	{"LF NUL.NUL LF", "a\n\x00.\x00\n" + evil, "a\r\n . \r\n" + evil + "\r\n"},
	{"CRLF. SP CRLF", "a\r\n. \r\n" + evil, "a\r\n \r\n" + evil + "\r\n"},
	{"VT and FF as line ends", "a\x0b.\x0b\x0c.\x0c" + evil, "a\x0b.\x0b\x0c.\x0c" + evil + "\r\n"},
	{"NEL as line end", "a\xc2\x85.\xc2\x85" + evil, "a\xc2\x85.\xc2\x85" + evil + "\r\n"},
	{"998 octets", strings.Repeat("x", 998), strings.Repeat("x", 998) + "\r\n"},
	{"1,000 octets", strings.Repeat("x", 1000), strings.Repeat("x", 1000) + "\r\n"},
	{"3,000 octets", strings.Repeat("x", 3000), strings.Repeat("x", 3000) + "\r\n"},
	{"none", "a\r\n..b\r\n...", "a\r\n.b\r\n..\r\n"},
}

func TestSmuggling(t *testing.T) {
	for _, tt := range smuggling {
		q := &queue{}
		_, addr := start(t, testConfig(q))
		for _, step := range []int{1, len(tt.in) + 5} {
			p := dial(t, addr)
			p.send(hello + envelope + "DATA\r\n")
			p.want("250", "250", "250", "354")
			for in := tt.in + "\r\n.\r\n"; in != ""; {
				n := min(step, len(in))
				p.send(in[:n])
				in = in[n:]
			}
			p.want("250")
			p.cmd("QUIT", "221")
			if got := q.take(); len(got) != 1 || got[0].body != tt.want {
				t.Errorf("%s: got %+v, want %q", tt.name, got, tt.want)
			}
		}
	}
}

// smuggledChunks lists smuggling sequences for BDAT, which has no dot-stuffing
// and treats CRLF "." CRLF as ordinary text (RFC 3030 §2).
var smuggledChunks = []struct{ name, in, want string }{
	{"CRLF.CRLF", "a\r\n.\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"LF.LF", "a\n.\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"CR.CR", "a\r.\r" + evil, "a . " + evil + "\r\n"},
	{"NUL", "a\r\n\x00.\r\n" + evil, "a\r\n .\r\n" + evil + "\r\n"},
	{"CRCRLF.CRCRLF", "a\r\r\n.\r\r\n" + evil, "a\r\n.\r\n" + evil + "\r\n"},
	{"BDAT inside", "a\r\nBDAT 5 LAST\r\nx\r\n.\r\n" + evil, "a\r\nBDAT 5 LAST\r\nx\r\n.\r\n" + evil + "\r\n"},
}

// nextHop is a server that treats any sequence in ends as the end of a message,
// and runs whatever follows as commands. It ignores the characters in drop.
type nextHop struct {
	ends []string
	drop string

	mu    sync.Mutex
	count int
}

var nextHops = map[string]*nextHop{
	"strict":    {ends: []string{"\r\n.\r\n"}},
	"lax":       {ends: []string{"\r\n.\r\n", "\n.\n", "\n.\r\n", "\r\n.\n", "\r.\r", "\r.\n", "\r.\r\n", "\n.\r", "\r\n.\r\r\n", "\r\n. \r\n"}},
	"drops NUL": {ends: []string{"\r\n.\r\n", "\n.\n"}, drop: "\x00"},
	"drops CR":  {ends: []string{"\n.\n"}, drop: "\r"},
}

func (h *nextHop) listen(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var sessions sync.WaitGroup
	t.Cleanup(func() { l.Close(); sessions.Wait() })
	sessions.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			sessions.Go(func() { defer c.Close(); h.session(c) })
		}
	})
	return l.Addr().String()
}

func (h *nextHop) session(c net.Conn) {
	c.SetDeadline(time.Now().Add(20 * time.Second))
	fmt.Fprint(c, "220 next.example\r\n")
	r := bufio.NewReader(c)
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		switch verb := strings.ToUpper(strings.Fields(line + " x")[0]); verb {
		case "EHLO":
			fmt.Fprint(c, "250-next.example\r\n250-8BITMIME\r\n250 PIPELINING\r\n")
		case "DATA":
			fmt.Fprint(c, "354 go\r\n")
			if !h.body(r) {
				return
			}
			fmt.Fprint(c, "250 ok\r\n")
		case "QUIT":
			fmt.Fprint(c, "221 bye\r\n")
			return
		default:
			fmt.Fprint(c, "250 ok\r\n")
		}
	}
}

func (h *nextHop) body(r *bufio.Reader) bool {
	text := "\r\n"
	for {
		b, err := r.ReadByte()
		if err != nil {
			return false
		}
		if strings.IndexByte(h.drop, b) >= 0 {
			continue
		}
		text += string([]byte{b})
		for _, end := range h.ends {
			if strings.HasSuffix(text, end) {
				if b == '\r' && follows(r, '\n') {
					_, _ = r.ReadByte() // the LF after the CR is part of the terminator too
				}
				h.mu.Lock()
				defer h.mu.Unlock()
				h.count++
				return true
			}
		}
	}
}

func follows(r *bufio.Reader, b byte) bool {
	next, err := r.Peek(1)
	return err == nil && next[0] == b
}

func (h *nextHop) messages() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.count
	h.count = 0
	return n
}

// A message containing a smuggling sequence must arrive as a single message,
// whether the next hop is strict or accepts nonstandard end-of-data sequences.
func TestSmugglingToNextHop(t *testing.T) {
	out := &remote.Transport{Host: "mx.example.org"}
	defer out.Close()
	for name, hop := range nextHops {
		addr := hop.listen(t)
		for _, tt := range smuggling {
			deliverTo(t, out, addr, tt.want)
			if n := hop.messages(); n != 1 {
				t.Errorf("%s, DATA, next hop %s: %d messages", tt.name, name, n)
			}
		}
		for _, tt := range smuggledChunks {
			q := &queue{}
			_, in := start(t, testConfig(q))
			p := dial(t, in)
			p.send(hello + envelope + bdat(len(tt.in), " LAST") + tt.in)
			p.want("250", "250", "250", "250 2.0.0 Ok: queued")
			got := q.take()
			if len(got) != 1 || got[0].body != tt.want {
				t.Fatalf("%s: got %+v, want %q", tt.name, got, tt.want)
			}
			deliverTo(t, out, addr, got[0].body)
			if n := hop.messages(); n != 1 {
				t.Errorf("%s, BDAT, next hop %s: %d messages", tt.name, name, n)
			}
		}
	}
}

type content struct{ *bytes.Reader }

func (content) Close() error { return nil }

// deliverTo delivers a message to a server.
func deliverTo(t *testing.T, out *remote.Transport, addr, body string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if got := out.Deliver(ctx, attemptAt(addr, body)); len(got) != 1 || got[0].Reply.Code != 250 {
		t.Errorf("%q: %+v", body, got)
	}
}

func attemptAt(addr, body string) *deliver.Attempt {
	return &deliver.Attempt{
		ID: mail.NewID(1e12, 5, 0), ReversePath: "a@b.example", Content: mail.Content{Size: int64(len(body))}, Accepted: 1e12,
		Destination: deliver.Destination{Key: "db/DB1", Addr: directory.Addr("smtp://" + addr)},
		Recipients:  []deliver.Recipient{{Address: "c@example.org"}}, EnvelopeRecipients: []string{"c@example.org"},
		Open:           func() (io.ReadSeekCloser, error) { return content{bytes.NewReader([]byte(body))}, nil },
		BeginFinalStep: func() error { return nil },
	}
}

// An attacker can inject data after the next hop's reply to STARTTLS. The
// client must not interpret it as replies, and must disconnect without sending
// any more commands.
func TestInjectedRepliesAfterSTARTTLS(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	received := make(chan string, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		l.Close() // a second attempt without TLS must fail
		c.SetDeadline(time.Now().Add(20 * time.Second))
		r := bufio.NewReader(c)
		fmt.Fprint(c, "220 next.example\r\n")
		_, _ = r.ReadString('\n')
		fmt.Fprint(c, "250-next.example\r\n250 STARTTLS\r\n")
		_, _ = r.ReadString('\n')
		fmt.Fprint(c, "220 go\r\n250-next.example\r\n250 8BITMIME\r\n250 ok\r\n250 ok\r\n354 go\r\n250 ok\r\n")
		all, _ := io.ReadAll(r) // a reset also ends the connection
		c.Close()
		received <- string(all)
	}()
	out := &remote.Transport{Host: "mx.example.org"}
	defer out.Close()
	a := attemptAt(l.Addr().String(), "x\r\n")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if got := out.Deliver(ctx, a); len(got) != 1 || !got[0].Reply.Temporary() {
		t.Errorf("got %+v, want a temporary failure", got)
	}
	if sent := <-received; sent != "" && sent[0] != 0x16 || strings.Contains(sent, "MAIL") { // may be the first TLS handshake record
		t.Errorf("the client sent %.80q", sent)
	}
}
