package postfix

import (
	"context"
	"net"
	"net/textproto"
	"strings"
	"time"

	"mailraft/internal/system"
)

// Some sites have a filter such as spampd between Postfix and Dovecot, which passes each command on. The filter stays in the
// path: Postfix speaks SMTP to it, and the administrator lets it deliver to the member instead of Dovecot. While only one of
// these two changes is made, Dovecot refuses the SMTP, and our service keeps the mail because of soft_bounce.

// filterTimeout is short, because the service of the host asks each minute.
const filterTimeout = 5 * time.Second

// FindFilter returns the address of such a filter as HOST:PORT, or "". lmtpPorts are the ports of Dovecot's LMTP on this host.
func FindFilter(ctx context.Context, lmtpPorts []string) string {
	all, _ := readSettings(ctx, "-x") // FindWays reports a failure
	return all.findFilter(ctx, lmtpPorts)
}

func (all Settings) findFilter(ctx context.Context, lmtpPorts []string) string {
	transport := all["virtual_transport"]
	host, port := findLocalHop(transport)
	isConnected := strings.HasPrefix(transport, Transport(nil)) && !strings.Contains(transport, ",") // the members are two
	isOtherLMTP := all.findAgent(ctx, transport) == lmtpAgent && !leadsHere(transport, lmtpPorts)
	isFilter := isConnected || isOtherLMTP
	if host == "" || !isFilter {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// Backend is the kind of server to which a filter delivers.
type Backend int

// These are the results of AskFilter.
const (
	NoBackend   Backend = iota // the filter or its server does not answer
	LMTPBackend                // Dovecot
	SMTPBackend                // the member
)

// AskFilter finds out where the filter at an address delivers. It sends no message.
func AskFilter(address string) Backend {
	c, err := system.Dial(context.Background(), address, filterTimeout)
	if err != nil {
		return NoBackend
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(filterTimeout)) // an open connection accepts it

	session := textproto.NewConn(c)
	if _, _, err := session.ReadResponse(2); err != nil {
		return NoBackend
	}
	_ = session.PrintfLine("EHLO localhost") // the reply shows a failure
	code, _, _ := session.ReadResponse(2)
	_ = session.PrintfLine("QUIT")

	switch code / 100 {
	case 2:
		return SMTPBackend
	case 5: // RFC 2033, section 4.1
		return LMTPBackend
	}
	return NoBackend
}
