package watchdog

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"mailraft/mailhost/postfix"
)

// handshake marks the point in a list of replies where TLS starts.
const handshake = "TLS"

// probeReplies probes a fake server that sends the first reply as the greeting
// and the next one after each command, then closes the connection.
func probeReplies(t *testing.T, replies ...string) error {
	pem := []byte(newCertificate(t, time.Now().AddDate(0, 1, 0)))
	certificate, err := tls.X509KeyPair(pem, pem)
	must(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()

	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()

		hasGreeted := false
		for _, reply := range replies {
			if reply == handshake {
				secured := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{certificate}})
				_ = secured.Handshake() // the probe reports any failure
				conn = secured
				continue
			}
			if !hasGreeted || bufio.NewScanner(conn).Scan() {
				fmt.Fprint(conn, reply+"\r\n")
			}
			hasGreeted = true
		}
	}()

	listener := postfix.Listener{Host: "127.0.0.1", Port: l.Addr().(*net.TCPAddr).Port, HasImplicitTLS: replies[0] == handshake}
	return probeListener(t.Context(), listener, "").err
}

const startTLS = "220 mx|250-STARTTLS\r\n250 DSN|220 go on|" + handshake

func TestSMTPPortThatDiesAfterTLSAcceptsNoMail(t *testing.T) {
	for _, replies := range []string{startTLS, handshake + "|220 mx", startTLS + "|421 4.3.0 mx Server configuration error"} {
		if err := probeReplies(t, strings.Split(replies, "|")...); !errors.As(err, new(deferralError)) {
			t.Errorf("%q: got %v, want a deferral", replies, err)
		}
	}
}

func TestPolicyRejectionsAreNotSMTPPortFailures(t *testing.T) {
	for _, replies := range []string{
		startTLS + "|250 mx",
		startTLS + "|421 4.7.1 mx Error: No client certificate presented",
		handshake + "|220 mx|250 mx",
		handshake + "|220 mx|554 5.7.1 <localhost>: Helo command rejected: Access denied",
		handshake + "|421 4.7.1 mx Error: No client certificate presented",
		"220 mx|504 5.5.2 <localhost>: Helo command rejected: need fully-qualified hostname",
		"554 5.7.1 <unknown[127.0.0.1]>: Client host rejected: Access denied",
		"450 4.3.2 <unknown[127.0.0.1]>: Client host rejected: Try again later",
		"421 4.7.0 mx Error: too many connections from 127.0.0.1",
	} {
		if err := probeReplies(t, strings.Split(replies, "|")...); err != nil {
			t.Errorf("%q: got %v, want no error", replies, err)
		}
	}
}
