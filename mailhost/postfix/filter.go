package postfix

import (
	"context"
	"net"
	"net/textproto"
	"strings"
	"time"

	"mailraft/internal/system"
)

// Some sites run a filtering proxy such as spampd between Postfix and Dovecot.
// It relays each command as is, and we keep it in the path. Dovecot speaks LMTP
// but the members speak SMTP, so this takes two changes: we switch Postfix from
// LMTP to SMTP, and the admin points the filter at the member instead of
// Dovecot. Between those two steps, Dovecot rejects the SMTP commands. The mail
// stays queued, because our transport sets soft_bounce, which makes Postfix
// treat rejections as temporary.

// filterTimeout is short because the mailraft-host daemon probes the filter
// every minute.
const filterTimeout = 5 * time.Second

// DetectFilter returns the host:port of the filtering proxy that
// virtual_transport points to, or "" if there is none. See [DetectRoutes] for
// listeners.
func DetectFilter(ctx context.Context, listeners []string) string {
	all, _ := readPostconf(ctx, "-x") // DetectRoutes reports any error
	return all.detectFilter(ctx, listeners)
}

func (all Settings) detectFilter(ctx context.Context, listeners []string) string {
	transport := all["virtual_transport"]
	host, port := localNextHop(transport)
	// A filter must be on this host. For any other destination, host is empty.
	//
	// Before we reconfigure Postfix, the filter is a destination other than
	// Dovecot that Postfix reaches with its LMTP client. Afterward, it's the
	// only server in our transport, as in "mailraft:[127.0.0.1]:10025". Without
	// a filter, our transport always lists both members, separated by a comma.
	isOursWithOneServer := strings.HasPrefix(transport, Transport(nil)) && !strings.Contains(transport, ",")
	isOtherLMTP := all.classifyTransport(ctx, transport) == lmtpAgent && !all.isLocalDovecot(transport, listeners)
	isFilter := isOursWithOneServer || isOtherLMTP
	if host == "" || !isFilter {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// Backend is the kind of server to which a filter delivers.
type Backend int

// Results of [ProbeFilter].
const (
	NoBackend   Backend = iota // no usable reply from the filter or its backend
	LMTPBackend                // Dovecot
	SMTPBackend                // a mailraft member
)

// ProbeFilter determines where the filter at address delivers, based on its
// reply to EHLO. It doesn't send any mail.
func ProbeFilter(address string) Backend {
	c, err := system.Dial(context.Background(), address, filterTimeout)
	if err != nil {
		return NoBackend
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(filterTimeout))

	session := textproto.NewConn(c)
	// Read the greeting. An expectCode of 2 accepts any 2xx reply.
	if _, _, err := session.ReadResponse(2 /* expectCode */); err != nil {
		return NoBackend
	}
	_ = session.PrintfLine("EHLO localhost") // a write error shows up as a missing reply
	code, _, _ := session.ReadResponse(2)
	_ = session.PrintfLine("QUIT")

	switch code / 100 {
	case 2:
		return SMTPBackend
	case 5: // LMTP servers reject EHLO (RFC 2033, section 4.1)
		return LMTPBackend
	}
	return NoBackend
}
