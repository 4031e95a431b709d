//go:build e2e

package hosts

import (
	"net"
	"net/textproto"
	"strings"
	"sync"
	"testing"
)

// relay is a fake relay host that stores messages by recipient. It rejects
// recipients that start with "unknown". While closed, it defers recipients that
// start with "later", and never replies to a message for one that starts with
// "hang".
type relay struct {
	mu       sync.Mutex
	isOpen   bool
	messages map[string][]string
}

func startRelay(t *testing.T) *relay {
	l, err := net.Listen("tcp", "192.0.2.1:25")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	r := &relay{messages: map[string][]string{}}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go r.serve(textproto.NewConn(conn))
		}
	}()
	return r
}

func (r *relay) setOpen(isOpen bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isOpen = isOpen
}

func (r *relay) list(recipient string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.messages[recipient]
}

func (r *relay) serve(c *textproto.Conn) {
	defer c.Close()
	r.mu.Lock()
	isOpen := r.isOpen
	r.mu.Unlock()

	var recipients []string
	var hangs bool
	for reply := "220 relay.example.net"; c.PrintfLine("%s", reply) == nil; {
		line, err := c.ReadLine()
		_, address, _ := strings.Cut(strings.TrimSuffix(line, ">"), "RCPT TO:<")
		reply = "250 ok"

		switch {
		case err != nil || line == "QUIT":
			return
		case strings.HasPrefix(line, "MAIL"):
			recipients = nil
		case strings.HasPrefix(address, "unknown"):
			reply = "550 5.1.1 no such user"
		case strings.HasPrefix(address, "later") && !isOpen:
			reply = "450 4.2.0 try again later"
		case address != "":
			recipients, hangs = append(recipients, address), hangs || (strings.HasPrefix(address, "hang") && !isOpen)
		case line == "DATA":
			_ = c.PrintfLine("354 go on") // the next read shows a failure
			text, err := c.ReadDotBytes()
			if hangs {
				_, _ = c.ReadLine() // until the sender gives up
			}
			if hangs || err != nil {
				return
			}
			r.store(recipients, string(text))
		}
	}
}

func (r *relay) store(recipients []string, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, recipient := range recipients {
		r.messages[recipient] = append(r.messages[recipient], text)
	}
}
