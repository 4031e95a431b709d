package mailbox

import (
	"io"
	"net"
	"testing"
	"time"
)

func TestSilentConnectionIsClosedForNewOne(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer inner.Close()
	l := newListener(inner, 2, 50*time.Millisecond)
	connect := func() (client, server net.Conn) {
		client, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		if server, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { server.Close() })
		return client, server
	}
	busyClient, busyServer := connect() // the server isn't waiting for this client
	silentClient, silentServer := connect()
	go func() {
		_, _ = io.Copy(io.Discard, silentServer)
		silentServer.Close()
	}()
	connect()

	if _, err := silentClient.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the idle connection was not closed: %v", err)
	}
	if _, err := busyServer.Write([]byte("250")); err != nil {
		t.Errorf("the busy connection was closed: %v", err)
	}
	if _, err := io.ReadFull(busyClient, make([]byte, 3)); err != nil {
		t.Errorf("the busy connection was closed: %v", err)
	}
}
