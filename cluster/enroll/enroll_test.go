package enroll

import (
	"io"
	"net"
	"strings"
	"testing"

	"mailraft/cluster/pki"
)

func TestJoinAtAnSMTPPortNamesTheRightPort(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			_, _ = io.WriteString(c, "220 mx.example.test ESMTP\r\n")
			_, _ = io.Copy(io.Discard, c)
		}
	}()

	_, err = Exchange(t.Context(), l.Addr().String(), pki.Token{}, Request{})
	if err == nil || !strings.Contains(err.Error(), "not a cluster port") {
		t.Errorf("got %v", err)
	}
}
