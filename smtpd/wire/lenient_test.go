package wire

import (
	"io"
	"net"
	"syscall"
	"testing"
)

// disconnected is a connection whose client has closed it after sending its input.
type disconnected struct{ net.Conn }

func (disconnected) Write([]byte) (int, error) { return 0, syscall.EPIPE }

func TestLenientMessageSurvivesDisconnect(t *testing.T) {
	for in, want := range map[string]error{
		"a\n..\nb\n.\n": io.EOF, "a\r\r\n..\r\r\nb\r\r\n.\r\r\n": io.EOF, "a\n..\nb\n.\r\n": io.EOF, "a\n..\nb\n.\r": ErrLost,
	} {
		for _, step := range []int{1, 2, 4096} {
			c, ch := chop([]byte(in), step, Config{})
			c.stream, c.IsLenient = disconnected{ch}, true
			c.verb, c.libraryAwaitsDot, c.pending354 = "DATA", true, []byte("354 go\r\n")
			if got, err := readAll(c.Begin()); got != "a\r\n.\r\nb\r\n" || err != want {
				t.Errorf("%q in steps of %d: got %q, %v", in, step, got, err)
			}
		}
	}
}
