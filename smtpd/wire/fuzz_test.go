package wire

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"

	"github.com/emersion/go-sasl"
)

// chopped is a fake connection that returns at most step bytes per read, then
// io.EOF once its input is exhausted.
type chopped struct {
	net.Conn
	in   []byte
	step int
	sent bytes.Buffer
}

func (c *chopped) Read(p []byte) (int, error) {
	if len(c.in) == 0 {
		return 0, io.EOF
	}
	n := copy(p, c.in[:min(c.step, len(c.in))])
	c.in = c.in[n:]
	return n, nil
}
func (c *chopped) Write(p []byte) (int, error)      { return c.sent.Write(p) }
func (c *chopped) RemoteAddr() net.Addr             { return nil }
func (c *chopped) LocalAddr() net.Addr              { return nil }
func (c *chopped) Close() error                     { return nil }
func (c *chopped) SetReadDeadline(time.Time) error  { return nil }
func (c *chopped) SetWriteDeadline(time.Time) error { return nil }

func chop(in []byte, step int, cfg Config) (*Conn, *chopped) {
	ch := &chopped{in: in, step: max(step, 1)}
	cfg.Timeouts = Timeouts{Command: 5 * time.Minute, Block: 3 * time.Minute, Message: time.Hour}
	cfg.MinRate = cmp.Or(cfg.MinRate, 100)
	cfg.MaxErrors = cmp.Or(cfg.MaxErrors, 50)
	cfg.MaxCommands = cmp.Or(cfg.MaxCommands, 100)
	cfg.MayRelay = func(*Conn) bool { return true }
	cfg.MayForward = func(net.Addr) bool { return false }
	cfg.ProxyFrom = func(net.Addr) bool { return false }
	if cfg.Rejected == nil {
		cfg.Rejected = func(*Conn, string, int, string) {}
	}
	if cfg.MaxSize == nil {
		cfg.MaxSize = func() int64 { return 0 }
	}
	c := newConn(ch, &cfg, false)
	c.greeted, c.helloVerb = true, "EHLO"
	return c, ch
}

func readAll(m *Message) (string, error) {
	var all strings.Builder
	for {
		p, err := m.Next()
		all.Write(p)
		if err != nil {
			return all.String(), err
		}
	}
}

// refData is a simple reference implementation of DATA. Only CRLF terminates a line.
func refData(in string) (text, rest string, ok bool) {
	for {
		line, rest, found := strings.Cut(in, "\r\n")
		if !found {
			return "", "", false
		}
		if line == "." {
			return text, rest, true
		}
		text += strings.TrimPrefix(line, ".") + "\r\n"
		in = rest
	}
}

var lineEnd = regexp.MustCompile(`\r{0,100}\n`)

// refClean is a simple reference implementation of cleaner.
func refClean(text string) string {
	const mark = "\x00\x01pair\x01\x00"
	text = lineEnd.ReplaceAllLiteralString(text, mark)
	text = strings.ReplaceAll(text, "\r", " ")
	parts := strings.Split(text, mark)
	for i := range parts {
		parts[i] = strings.ReplaceAll(parts[i], "\x00", " ")
	}
	text = strings.Join(parts, mark)
	if text != "" && !strings.HasSuffix(text, mark) {
		text += mark
	}
	return strings.ReplaceAll(text, mark, "\r\n")
}

func FuzzData(f *testing.F) {
	for _, s := range []string{"a\r\n.\r\nNOOP\r\n", ".\r\n", "..\r\n.\r\n", "a\r\r\n.\r\n", "a\n.\n.\r\n\r\n.\r\n",
		".\r.\r\n.\r\n", "a\r\n.", "\r\n\r\n.\r", strings.Repeat("x", 5000) + "\r\n.\r\n"} {
		for _, step := range []int{1, 2, 3, 4096} {
			f.Add([]byte(s), step)
		}
	}
	f.Fuzz(func(t *testing.T, in []byte, step int) {
		if bytes.Contains(in, []byte("\x00\x01pair\x01\x00")) {
			return
		}
		want, rest, whole := refData(string(in))
		c, ch := chop(in, step, Config{})
		c.verb, c.libraryAwaitsDot, c.pending354 = "DATA", true, []byte("354 go\r\n")
		m := c.Begin()
		got, err := readAll(m)
		clean := refClean(want)
		switch {
		case err == io.EOF && (!whole || got != clean):
			t.Fatalf("%q: got %q, want %q", in, got, clean)
		case err != io.EOF && whole:
			t.Fatalf("%q: %v", in, err)
		}
		if endErr := c.endMessage(); endErr != nil || string(c.libraryInput) != ".\r\n" {
			t.Fatalf("%q: %v %q", in, endErr, c.libraryInput)
		}
		if left := string(c.unread()) + string(ch.in); whole && left != rest {
			t.Fatalf("%q: left %q, want %q", in, left, rest)
		}
	})
}

// refChunks is a simple reference implementation of BDAT. in is the input that
// follows the first command line.
func refChunks(in string, size int64, last bool) (text string, whole bool) {
	for {
		if int64(len(in)) < size {
			return "", false
		}
		text, in = text+in[:size], in[size:]
		if last {
			return text, true
		}
		for {
			line, rest, found := strings.Cut(in, "\n")
			line, crlf := strings.CutSuffix(line, "\r")
			if !found || !crlf || strings.ContainsAny(line, "\r\x00") || len(line)+2 > maxLine {
				return "", false
			}
			in = rest
			verb, arg, _ := strings.Cut(strings.TrimRight(line, " \t"), " ")
			switch strings.ToUpper(verb) {
			case "RSET", "EHLO", "HELO", "QUIT":
				return "", false
			case "BDAT":
				var ok bool
				if size, last, ok = parseBDAT(arg); !ok {
					return "", false
				}
			default:
				continue
			}
			break
		}
	}
}

func FuzzChunks(f *testing.F) {
	for _, s := range []string{"abcBDAT 2 LAST\r\nde", "abcBDAT 0\r\nBDAT 1 last\r\n\nNOOP\r\n",
		"abcNOOP\r\nBDAT 1 LAST\r\nx", "abcRSET\r\n", "abcBDAT 2 LAST\r\nd", "ab\rBDAT 1 LAST\r\n\n",
		"a\r\rBDAT 1\r\n\rBDAT 4 LAST\r\n\nb\r\r",
		"abcBDAT 99999999999999999999\r\n", "abcBDAT 1\nx", "abc" + strings.Repeat("x", 3000) + "\r\nBDAT 0 LAST\r\n"} {
		for _, step := range []int{1, 3, 4096} {
			f.Add([]byte(s), step, 3, false)
			f.Add([]byte(s), step, 3, true)
		}
	}
	f.Fuzz(func(t *testing.T, in []byte, step, size int, last bool) {
		if size < 0 || bytes.Contains(in, []byte("\x00\x01pair\x01\x00")) {
			return
		}
		want, whole := refChunks(string(in), int64(size), last)
		c, _ := chop(in, step, Config{MaxCommands: -1, MaxErrors: -1})
		c.verb, c.libraryAwaitsDot, c.chunkRemaining, c.lastChunk = "BDAT", true, int64(size), last
		got, err := readAll(c.Begin())
		if whole != (err == io.EOF) || whole && got != refClean(want) {
			t.Fatalf("%q: got %q %v, want %q %v", in, got, err, refClean(want), whole)
		}
	})
}

// refCommands is a simple reference implementation of command framing. It
// returns the lines that go-smtp should receive.
func refCommands(in string) (lines []string) {
	for {
		line, rest, found := strings.Cut(in, "\n")
		if !found {
			return lines
		}
		in = rest
		if len(line)+1 > maxLine {
			continue
		}
		line, crlf := strings.CutSuffix(line, "\r")
		if !crlf || strings.ContainsAny(line, "\r\x00") {
			return lines
		}
		line = strings.TrimRight(line, " \t")
		verb, arg, _ := strings.Cut(line, " ")
		switch verb = strings.ToUpper(verb); verb {
		case "NOOP", "RSET", "RCPT", "EHLO", "HELO", "VRFY", "HELP", "EXPN":
			lines = append(lines, line)
		case "QUIT", "DATA", "MAIL":
			return append(lines, line)
		case "BDAT":
			size, _, ok := parseBDAT(arg)
			if !ok {
				return lines
			}
			lines = append(lines, "DATA")
			in = in[min(size, int64(len(in))):]
		}
	}
}

func FuzzCommands(f *testing.F) {
	for _, s := range []string{"NOOP\r\nRSET\r\n", "NOOP\nRSET\r\n", "noop x \r\nQUIT\r\n", "N\x00OOP\r\nNOOP\r\n",
		"NO\rOP\r\nNOOP\r\n", "\r\n\r\nNOOP\r\n", "STARTTLS\r\nNOOP\r\n",
		"RCPT TO:<postmaster>\r\n", "BDAT 4\r\nNOOPNOOP\r\n", "BDAT 4 LAST\r\nNO", "BDAT\r\nNOOP\r\n",
		strings.Repeat("x", 2047) + "\nNOOP\r\n", strings.Repeat("NOOP\r\n", 900), "NOOP" + strings.Repeat(" ", 2042) +
			"\r\nNOOP" + strings.Repeat(" ", 2043) + "\r\n"} {
		for _, step := range []int{1, 7, 4096} {
			f.Add([]byte(s), step)
		}
	}
	f.Fuzz(func(t *testing.T, in []byte, step int) {
		want := refCommands(string(in))
		c, _ := chop(in, step, Config{MaxErrors: -1, MaxCommands: -1, AllowEarlyTalkers: true})
		var got []string
		buf := make([]byte, 4096)
		for {
			n, err := c.Read(buf)
			if err != nil {
				break
			}
			line, ok := strings.CutSuffix(string(buf[:n]), "\r\n")
			if !ok || strings.ContainsAny(line, "\r\n\x00") {
				t.Fatalf("%q: go-smtp got %q", in, buf[:n])
			}
			got = append(got, line)
			if c.verb == "QUIT" || c.verb == "DATA" || c.verb == "MAIL" {
				break
			}
			c.sendReply(mail.Replyf(250, "2.0.0", "OK"))
		}
		if strings.Join(got, "\n") != strings.Join(want, "\n") {
			t.Fatalf("%q: got %q, want %q", in, got, want)
		}
	})
}

// fakeMechanism is a SASL mechanism that requires a fixed number of responses
// and records them.
type fakeMechanism struct {
	left int
	got  *[]string
}

func (x *fakeMechanism) Next(response []byte) ([]byte, bool, error) {
	if response == nil {
		return []byte("?"), false, nil
	}
	*x.got = append(*x.got, string(response))
	if x.left--; string(response) == "no" {
		return nil, false, errors.New("no")
	}
	return []byte("?"), x.left == 0, nil
}

var responsesNeeded = map[string]int{"PLAIN": 1, "LOGIN": 2}

// refAuth is a simple reference implementation of AUTH. It returns the
// responses that the mechanisms should receive and the lines that go-smtp
// should receive.
func refAuth(in string) (responses, lines []string) {
	line := func() (text string, whole, ok bool) {
		raw, rest, found := strings.Cut(in, "\n")
		in = rest
		text, crlf := strings.CutSuffix(raw, "\r")
		long := len(raw)+1 > maxLine
		return strings.TrimRight(text, " \t"), !long, found && (long || crlf && !strings.ContainsAny(text, "\r\x00"))
	}
	for done := false; ; {
		text, whole, ok := line()
		switch verb, arg, _ := strings.Cut(text, " "); {
		case !ok:
			return responses, lines
		case !whole:
		case strings.EqualFold(verb, "NOOP"):
			lines = append(lines, text)
		case strings.EqualFold(verb, "AUTH") && !done:
			name, response, initial := strings.Cut(arg, " ")
			left := responsesNeeded[strings.ToUpper(name)]
			if left == 0 || strings.ContainsAny(response, " \t") {
				continue
			}
			for ; left > 0; left-- {
				if !initial {
					if response, whole, ok = line(); !ok {
						return responses, lines
					}
				}
				b, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(response, "="))
				if initial = false; !whole || err != nil || strings.HasPrefix(response, "=") && response != "=" {
					break
				}
				if responses = append(responses, string(b)); string(b) == "no" {
					break
				}
			}
			done = left == 0
		}
	}
}

func FuzzAuth(f *testing.F) {
	for _, s := range []string{"AUTH PLAIN AGEAYg==\r\nAUTH PLAIN eA==\r\nNOOP\r\n",
		"auth login\r\neA==\r\neQ==\r\nNOOP\r\n", "AUTH LOGIN eA==\r\n*\r\nNOOP\r\n", "AUTH PLAIN =\r\n", "AUTH PLAIN\r\n\r\n",
		"AUTH LOGIN\r\nbm8=\r\nNOOP\r\n", "AUTH PLAIN\r\nNOOP\r\nNOOP\r\n", "AUTH PLAIN\r\n==\r\nNOOP\r\n",
		"AUTH PLAIN\r\neA==\nNOOP\r\n", "AUTH PLAIN eA== eA==\r\nAUTH\r\nAUTH X eA==\r\nNOOP\r\n", "AUTH PLAIN\r\n" +
			strings.Repeat("eA==", 600) + "\r\nNOOP\r\n"} {
		for _, step := range []int{1, 7, 4096} {
			f.Add([]byte(s), step)
		}
	}
	f.Fuzz(func(t *testing.T, in []byte, step int) {
		for verb := range commandRules { // FuzzCommands tests the other commands
			if verb != "AUTH" && verb != "NOOP" && bytes.Contains(bytes.ToUpper(in), []byte(verb)) {
				return
			}
		}
		var responses, lines []string
		c, _ := chop(in, step, Config{MaxErrors: -1, MaxCommands: -1, Mechanisms: []string{"PLAIN", "LOGIN"},
			Auth: func(_ *Conn, name string) sasl.Server { return &fakeMechanism{responsesNeeded[name], &responses} },
			Rejected: func(c *Conn, stage string, _ int, _ string) {
				if !slices.Contains([]string{"", "AUTH", "AUTH PLAIN", "AUTH LOGIN"}, c.Command()) &&
					(stage == "auth" || strings.Contains(strings.ToUpper(c.Command()), "AUTH")) {
					t.Fatalf("%q: command %q would be logged", in, c.Command())
				}
			}})
		c.tls = &tls.Conn{}
		for buf := make([]byte, 4096); ; {
			n, err := c.Read(buf)
			if err != nil {
				break
			}
			lines = append(lines, strings.TrimSuffix(string(buf[:n]), "\r\n"))
			c.sendReply(mail.Replyf(250, "2.0.0", "OK"))
		}
		if wantResponses, wantLines := refAuth(string(in)); !slices.Equal(responses, wantResponses) || !slices.Equal(lines, wantLines) {
			t.Fatalf("%q: got responses %q and lines %q, want %q and %q", in, responses, lines, wantResponses, wantLines)
		}
	})
}
