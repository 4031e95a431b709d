package admin

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// pipeListener is a net.Listener for in-memory pipes.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// servePipes starts a PublicServer that serves a 1 MiB page, and returns a
// function that connects to it.
func servePipes(t *testing.T) (dial func() net.Conn) {
	l := make(pipeListener)
	srv := PublicServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, strings.Repeat("x", 1<<20))
	}), hclog.NewNullLogger())
	done := make(chan error)
	go func() { done <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Close(); <-done })
	return func() net.Conn {
		ours, theirs := net.Pipe()
		l <- theirs
		return ours
	}
}

func TestPublicServerDisconnectsSlowClients(t *testing.T) {
	const get = "GET /livez HTTP/1.1\r\nHost: x\r\n"
	for name, c := range map[string]struct {
		sends   string
		repeats string // sent each second
		reads   bool
	}{
		"silent":                    {reads: true},
		"half a request":            {sends: get, reads: true},
		"a header without end":      {sends: get, repeats: "X: y\r\n", reads: true},
		"a large header":            {sends: get + "X: " + strings.Repeat("y", 2*maxPublicHeader), reads: true},
		"a body that never comes":   {sends: get + "Content-Length: 1000\r\n\r\n", reads: true},
		"chunks that never come":    {sends: get + "Transfer-Encoding: chunked\r\n\r\n", reads: true},
		"a slow body":               {sends: get + "Content-Length: 100000\r\n\r\n", repeats: "x", reads: true},
		"a reply that is not read":  {sends: get + "\r\n"},
		"nothing more after a page": {sends: get + "\r\n", reads: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := servePipes(t)()
				begin, gone := time.Now(), make(chan struct{})
				go func() {
					defer close(gone)
					_, err := io.WriteString(conn, c.sends)
					for err == nil {
						time.Sleep(time.Second)
						_, err = io.WriteString(conn, c.repeats)
					}
				}()
				if c.reads {
					go io.Copy(io.Discard, conn)
				}
				<-gone
				if took := time.Since(begin); took > 3*time.Minute {
					t.Errorf("disconnected after %s", took)
				}
			})
		})
	}
}

func TestPublicServerAcceptsNewClientsWhenFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := servePipes(t)
		first := dial()
		for range maxPublicConns {
			defer dial().Close()
		}
		if _, err := first.Read(make([]byte, 1)); err == nil {
			t.Error("the first connection is still open")
		}
		one := dial()
		go io.WriteString(one, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(one), nil)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%v, %v", resp, err)
		}
		if n, err := io.Copy(io.Discard, resp.Body); n != 1<<20 {
			t.Errorf("%d bytes, %v", n, err)
		}
	})
}
