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

// A member that lacks the front end in proxy-from is ready, but refuses each client. So the front end tests with a
// connection of its own whether the member accepts its PROXY header. The sessions of clients are no evidence, because a
// stranger can send a second header, and get the same refusal from a healthy member.

// testHeader names no client. So the member applies no limit for clients to the test, and does not delay its greeting.
const testHeader = "PROXY UNKNOWN\r\n"

// headerRemedy tells the administrator what to do about a member that refuses the header.
const headerRemedy = "add this frontend's address to proxy-from on the member's listener and restart the member"

// checkHeader updates m.refusesHeader. The last result stays if the test shows nothing, for example because the member is busy.
func (m *member) checkHeader() {
	replies, err := m.sendTestHeader()
	hasReply := func(start string) bool {
		return slices.ContainsFunc(strings.Split(replies, "\n"), func(line string) bool { return strings.HasPrefix(line, start) })
	}

	// The refusal may follow a greeting, if the header came late. With implicit TLS, a member that accepts the header is silent.
	isRefused := hasReply(fmt.Sprintf("%d %s ", reply.ProxyUnlisted.Code, reply.ProxyUnlisted.Enhanced))
	isAccepted := err == nil && (replies == "" || hasReply("220"))

	switch {
	case isRefused:
		if wasRefused := m.refusesHeader.Swap(true); !wasRefused {
			m.log.Error("member rejects the PROXY header; " + headerRemedy)
		}
	case isAccepted:
		if wasRefused := m.refusesHeader.Swap(false); wasRefused {
			m.log.Info("member accepts the PROXY header again")
		}
	}
}

// sendTestHeader sends only a header to the member, and returns what the member sends until it closes the connection.
func (m *member) sendTestHeader() (replies string, err error) {
	conn, err := net.DialTimeout("tcp", m.SMTP, answerTimeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(answerTimeout))
	if _, err := io.WriteString(conn, testHeader); err != nil {
		return "", err
	}
	_ = conn.(*net.TCPConn).CloseWrite() // if this fails, so does the read

	const repliesMax = 4 << 10
	text, err := io.ReadAll(io.LimitReader(conn, repliesMax))
	return string(text), err
}
