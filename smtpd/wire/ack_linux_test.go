package wire

import (
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A client with Nagle's algorithm holds back its next write until the last one is acknowledged.
func TestInputWithoutAReplyIsAcknowledged(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer l.Close()
	client, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	must(err)
	defer client.Close()
	socket, err := l.Accept()
	must(err)
	defer socket.Close()
	raw, err := client.SyscallConn()
	must(err)

	c := newConn(socket, &Config{ProxyFrom: func(net.Addr) bool { return false }}, false /* implicitTLS */)
	send := func() {
		_, err := client.Write([]byte("x"))
		must(err, c.fill(time.Now().Add(time.Minute), phaseIdle))
	}

	const rounds = 20
	waiting := 0
	for range rounds {
		for range 3 { // a dialogue makes the kernel delay its ACKs
			send()
			_, writeErr := c.stream.Write([]byte("y"))
			_, readErr := client.Read(make([]byte, 1))
			must(writeErr, readErr)
		}

		send()
		_ = c.fill(time.Now(), phaseIdle) // waits for more, and times out
		c.readErr = nil
		must(raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			must(err)
			waiting += int(info.Unacked)
		}))
	}
	if waiting > rounds/2 { // a busy kernel may not have processed every ACK yet
		t.Errorf("the client was left waiting for %d of %d ACKs", waiting, rounds)
	}
}
