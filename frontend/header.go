package frontend

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail/reply"
)

// A member only accepts PROXY headers from the addresses in its proxy-from
// setting. If this frontend isn't among them, the member reports itself as
// ready but rejects every client we forward.
//
// This file detects that mistake by sending the member a PROXY header on a
// connection of our own. We can't just watch for the rejection in client
// sessions, because a malicious client could send a second header and get the
// same rejection from a correctly configured member.

// probeHeader doesn't identify a client, so the member won't apply per-client
// limits to the probe or delay its greeting.
const probeHeader = "PROXY UNKNOWN\r\n"

// headerHint tells the administrator how to fix a member that rejects the header.
const headerHint = "add this frontend's address to proxy-from on the member's listener and restart the member"

// checkProxyHeader probes the member and updates m.rejectsProxyHeader. If the probe is
// inconclusive, for example because the member is busy, the previous result is
// kept. It only returns an error if it can't connect.
func (m *member) checkProxyHeader() error {
	conn, err := net.DialTimeout("tcp", m.SMTP, connectTimeout)
	if err != nil {
		return fmt.Errorf("cannot reach the SMTP port: %w; check the address and any firewall", err)
	}
	defer conn.Close()

	replies, err := sendProbe(conn)
	hasReply := func(prefix string) bool {
		return slices.ContainsFunc(strings.Split(replies, "\n"), func(line string) bool { return strings.HasPrefix(line, prefix) })
	}

	// A 220 greeting alone doesn't prove that the header was accepted. If the
	// header arrives late, the member may greet us and then reject it, so a
	// rejection takes precedence. Silence counts as acceptance, because a
	// listener with implicit TLS sends nothing until the client starts a
	// handshake.
	isRejected := hasReply(fmt.Sprintf("%d %s ", reply.ProxyUnlisted.Code, reply.ProxyUnlisted.Enhanced))
	isAccepted := err == nil && (replies == "" || hasReply("220"))

	switch {
	case isRejected:
		if wasRejected := m.rejectsProxyHeader.Swap(true); !wasRejected {
			m.log.Error("member rejects the PROXY header; " + headerHint)
		}
	case isAccepted:
		if wasRejected := m.rejectsProxyHeader.Swap(false); wasRejected {
			m.log.Info("member accepts the PROXY header again")
		}
	}
	return nil
}

// sendProbe sends probeHeader, and returns everything that the member sends
// before closing the connection.
func sendProbe(conn net.Conn) (replies string, err error) {
	_ = conn.SetDeadline(time.Now().Add(connectTimeout))
	if _, err := io.WriteString(conn, probeHeader); err != nil {
		return "", err
	}
	_ = conn.(*net.TCPConn).CloseWrite() // if this fails, the read will too

	const maxReplyBytes = 4 << 10
	text, err := io.ReadAll(io.LimitReader(conn, maxReplyBytes))
	return string(text), err
}
