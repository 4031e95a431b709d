package frontend

import (
	"errors"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// A client with Nagle's algorithm holds back its next write until the last one is acknowledged.
func TestInputIsAcknowledgedWithoutWaitingForAReply(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(err)
	defer l.Close()
	connect := func() (dialed, accepted *net.TCPConn) {
		dialed, dialErr := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
		must(dialErr)
		accepted, acceptErr := l.AcceptTCP()
		must(acceptErr)
		t.Cleanup(func() { dialed.Close(); accepted.Close() })
		return dialed, accepted
	}
	client, front := connect()
	back, member := connect()
	go new(session).copyBytes(back, front)
	raw, err := client.SyscallConn()
	must(err)

	pass := func(from io.Writer, to io.Reader) {
		_, writeErr := from.Write([]byte("x"))
		_, readErr := to.Read(make([]byte, 1))
		must(writeErr, readErr)
	}

	const rounds = 50
	waiting := 0
	for range rounds {
		pass(client, member)
		must(raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			must(err)
			waiting += int(info.Unacked)
		}))
		pass(front, client) // a dialogue makes the kernel delay its ACKs
	}
	if waiting > rounds/2 { // a busy kernel may not have processed every ACK yet
		t.Errorf("the client was left waiting for %d of %d ACKs", waiting, rounds)
	}
}
