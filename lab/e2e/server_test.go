//go:build e2e

package e2e

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
)

// startRejectingServer runs an LMTP server that rejects every recipient except postmaster.
func startRejectingServer(t *testing.T) string {
	t.Helper()
	return startServer(t, "550 5.1.1 no such user")
}

// startServer runs an LMTP and SMTP server that accepts postmaster and sends
// the given reply for every other recipient.
func startServer(t *testing.T, reply string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go serveConnections(l, reply)
	return l.Addr().String()
}

func serveConnections(l net.Listener, reply string) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go replyToRecipients(c, reply)
	}
}

func replyToRecipients(c net.Conn, reply string) {
	defer c.Close()
	fmt.Fprint(c, "220 nobody.test LMTP\r\n")
	for in := bufio.NewScanner(c); in.Scan(); {
		switch verb, _, _ := strings.Cut(strings.ToUpper(in.Text()), " "); verb {
		case "LHLO", "EHLO":
			fmt.Fprint(c, "250-nobody.test\r\n250 ENHANCEDSTATUSCODES\r\n")
		case "RCPT":
			if strings.Contains(in.Text(), "<postmaster@") {
				fmt.Fprint(c, "250 2.1.5 ok\r\n")
				continue
			}
			fmt.Fprint(c, reply+"\r\n")
		case "DATA":
			fmt.Fprint(c, "503 5.5.1 no recipients\r\n")
		case "QUIT":
			fmt.Fprint(c, "221 2.0.0 bye\r\n")
			return
		default:
			fmt.Fprint(c, "250 2.0.0 ok\r\n")
		}
	}
}

// startDeferringServer runs a server that defers every recipient except postmaster.
func startDeferringServer(t *testing.T) string {
	t.Helper()
	return startServer(t, "450 4.2.0 try again later")
}
