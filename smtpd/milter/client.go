package milter

import (
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/mail"
)

// A mail filter does not see the SMTP connection, but needs facts about it: a spam filter needs
// the client's address, and a DKIM signer needs to know whether a user has logged in. This file
// encodes these facts. Most are sent as macros, which are pairs of a name and a value. The names
// are Sendmail's, because filters expect them: "i" identifies the message, and "j" is our host.

// Client describes the SMTP client and its connection to the filters.
type Client struct {
	Session  string // session id, for logs and for the macro "i"
	Addr     netip.AddrPort
	Name     string // verified host name; empty if there is none
	Hostname string // our host name, also used as the name of the daemon, with which Rspamd signs its results
	Port     uint16 // our port

	NameFailed    bool   // the resolver gave no answer, so the client may have a name although Name is empty
	DefaultDomain string // of addresses that a filter names without one
	SpoolDir      string // for large messages; empty for the system's temporary directory
}

// Sender describes the sender of a message, as known at the MAIL command.
type Sender struct {
	Helo   string
	TLS    *tls.ConnectionState // nil without TLS
	Method string               // of AUTH; empty if the client has not authenticated
	User   string               // authenticated user
	Path   string               // address without brackets; empty for the null reverse-path
	Params []string             // of the MAIL command
	Size   int64                // declared size in bytes; 0 if not declared
	Omit   []string             // names of header fields that filters are not shown, because they are not delivered
}

// connectMacros returns the macros for the connect command.
func (c *Client) connectMacros() []string {
	name := cmp.Or(c.Name, "unknown")
	addr := c.Addr.Addr().String()
	return []string{
		"j", c.Hostname,
		"{daemon_name}", c.Hostname,
		"{daemon_port}", strconv.Itoa(int(c.Port)),
		"v", "mailraft",
		"_", name + " [" + addr + "]",
		"{client_addr}", addr,
		"{client_port}", strconv.Itoa(int(c.Addr.Port())),
		"{client_name}", name,
		"{client_ptr}", name,
	}
}

// connectData returns the data of the connect command: the host name, the address
// family, the port and the address.
func (c *Client) connectData() []byte {
	a := c.Addr.Addr().Unmap().WithZone("")
	b := encodeStrings(cmp.Or(c.Name, "["+a.String()+"]"))
	switch {
	case a.Is4():
		b = append(b, '4')
	case a.Is6():
		b = append(b, '6')
	default:
		return append(b, 'U') // unknown family, without port and address
	}
	b = binary.BigEndian.AppendUint16(b, c.Addr.Port())
	return append(b, encodeStrings(a.String())...)
}

// helloMacros returns the macros for the EHLO command. There are none without TLS.
func (s *Sender) helloMacros() []string {
	if s.TLS == nil {
		return nil
	}
	macros := []string{
		"{tls_version}", strings.ReplaceAll(tls.VersionName(s.TLS.Version), "TLS ", "TLSv"),
		"{cipher}", tls.CipherSuiteName(s.TLS.CipherSuite),
		"{cipher_bits}", strconv.Itoa(cipherBits(s.TLS.CipherSuite)),
	}
	if len(s.TLS.PeerCertificates) > 0 {
		c := s.TLS.PeerCertificates[0]
		macros = append(macros,
			"{cert_subject}", mail.CleanText(c.Subject.String(), 255),
			"{cert_issuer}", mail.CleanText(c.Issuer.String(), 255))
	}
	return macros
}

// mailMacros returns the macros for the MAIL command.
func (s *Sender) mailMacros(id string) []string {
	_, host, _ := strings.Cut(s.Path, "@")
	macros := []string{"i", id, "{mail_addr}", s.Path, "{mail_host}", host, "{mail_mailer}", "smtp"}
	if s.User != "" {
		macros = append(macros, "{auth_type}", s.Method, "{auth_authen}", s.User)
	}
	return macros
}

// cipherBits returns the key length of a cipher suite, or 0 if it is unknown.
func cipherBits(suite uint16) int {
	for _, cipher := range []struct {
		name string
		bits int
	}{{"AES_128", 128}, {"AES_256", 256}, {"CHACHA20", 256}, {"3DES", 168}} {
		if strings.Contains(tls.CipherSuiteName(suite), cipher.name) {
			return cipher.bits
		}
	}
	return 0
}

// sameGreeting reports whether s has the same HELO name and TLS macros as known, so that the
// greeting need not be sent to the filter again. known may be nil.
func (s *Sender) sameGreeting(known *Sender) bool {
	return known != nil && s.Helo == known.Helo && slices.Equal(s.helloMacros(), known.helloMacros())
}
