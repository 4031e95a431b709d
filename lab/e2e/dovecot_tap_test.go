//go:build e2e

package e2e

import (
	"bufio"
	"io"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"mailraft/lab/internal/mailuser"
)

// lmtpTap is an LMTP proxy for a mailbox server that can withhold the replies
// to messages. This guarantees that deliveries are in flight when a test kills
// the server, and tells the test which ones are in doubt.
type lmtpTap struct {
	addr          string
	server        string
	isWithholding atomic.Bool

	mu sync.Mutex
	// inDoubt maps the number of each message whose reply was withheld to
	// whether the server stored it.
	inDoubt map[int]bool
}

func startLMTPTap(t *testing.T, server string) *lmtpTap {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	tap := &lmtpTap{addr: l.Addr().String(), server: server, inDoubt: map[int]bool{}}
	go func() {
		for {
			member, err := l.Accept()
			if err != nil {
				return
			}
			go tap.forward(member)
		}
	}()
	return tap
}

// forward proxies one connection until either side closes it.
func (tap *lmtpTap) forward(member net.Conn) {
	defer member.Close()
	server, err := net.Dial("tcp", tap.server)
	if err != nil {
		return
	}
	var withheld atomic.Pointer[int] // number of the message whose replies the member does not get
	go func() {
		defer server.Close()
		copyLines(server, member, func(line string) bool {
			if number, ok := mailuser.FindNumber([]byte(line)); ok && tap.isWithholding.Load() {
				withheld.Store(&number)
				tap.record(number, false)
			}
			return true
		})
	}()
	copyLines(member, server, func(line string) bool {
		number := withheld.Load()
		if number != nil && strings.HasPrefix(line, "250 ") {
			tap.record(*number, true)
		}
		return number == nil
	})
}

func (tap *lmtpTap) record(number int, isStored bool) {
	tap.mu.Lock()
	defer tap.mu.Unlock()
	tap.inDoubt[number] = isStored
}

// deliveriesInDoubt returns a copy of inDoubt.
func (tap *lmtpTap) deliveriesInDoubt() map[int]bool {
	tap.mu.Lock()
	defer tap.mu.Unlock()
	return maps.Clone(tap.inDoubt)
}

// copyLines copies lines until an error occurs, dropping those for which passes
// returns false.
func copyLines(to io.Writer, from io.Reader, passes func(line string) bool) {
	for in := bufio.NewReader(from); ; {
		line, err := in.ReadString('\n')
		if err == nil && passes(line) {
			_, err = io.WriteString(to, line)
		}
		if err != nil {
			return
		}
	}
}
