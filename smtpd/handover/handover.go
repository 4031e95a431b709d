// Package handover defines the XCLIENT command. A front end is a proxy that passes the mail
// of its clients to a member, which is a server of the cluster. The member sees only the
// connection of the front end, but needs the real client for its access rules, mail filters
// and Received fields. So the front end describes the client with XCLIENT before it hands
// over a transaction.
//
// The package only encodes and decodes. It opens no connections and checks no rights: the
// cluster port accepts this protocol only from a client with the certificate of a front
// end. So no other client can claim a false identity.
package handover

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"mailraft/internal/mail"
)

// Verb is the name of the command. It is modelled on Postfix's XCLIENT: its arguments are
// attributes whose values are encoded as xtext (RFC 3461 §4). The command resets the
// session. It applies to all following transactions, until the next XCLIENT.
const Verb = "XCLIENT"

// Client describes the client of a transaction, as the front end knows it.
type Client struct {
	Session     string     // session ID at the front end
	Address     netip.Addr // IP address; the zero value if it is unknown
	Helo        string
	Proto       string // SMTP after HELO, ESMTP after EHLO
	TLS         bool
	Login       string // authenticated user, or empty
	Method      string // AUTH mechanism, or empty
	Certificate string // name in the certificate that allows the client to relay, or empty
	Role        string // role of the listener, such as mx
	Relay       bool   // the client may send to domains that are not ours
	Exempt      bool   // the limits for one client do not apply
}

// ErrClient means that the attributes of an XCLIENT command are invalid.
var ErrClient = errors.New("invalid attributes in XCLIENT command")

// Line returns the XCLIENT command for the client, without CRLF. Empty fields are left
// out.
func (c Client) Line() string {
	var b strings.Builder
	b.WriteString(Verb)
	add := func(name, value string) {
		if value != "" {
			fmt.Fprintf(&b, " %s=%s", name, mail.EncodeXtext(value))
		}
	}
	add("ID", c.Session)
	if c.Address.IsValid() {
		add("ADDR", c.Address.String())
	}
	add("HELO", c.Helo)
	add("PROTO", c.Proto)
	if c.TLS {
		add("TLS", "1")
	}
	add("LOGIN", c.Login)
	add("METHOD", c.Method)
	add("CERT", c.Certificate)
	add("ROLE", c.Role)
	if c.Relay {
		add("RELAY", "1")
	}
	if c.Exempt {
		add("EXEMPT", "1")
	}
	return b.String()
}

// Parse reads the attributes that follow the verb. It returns ErrClient if one is invalid
// or unknown. Unknown attributes are not ignored, because they could limit what the
// client may do.
func Parse(args string) (c Client, err error) {
	for _, word := range strings.Fields(args) {
		name, encoded, _ := strings.Cut(word, "=")
		value, valid := mail.DecodeXtext(encoded)
		if !valid || value == "" {
			return Client{}, ErrClient
		}
		switch name {
		case "ID":
			c.Session = value
		case "ADDR":
			c.Address, err = netip.ParseAddr(value)
			if err != nil || c.Address.Zone() != "" {
				return Client{}, ErrClient
			}
		case "HELO":
			c.Helo = value
		case "PROTO":
			c.Proto = value
		case "TLS":
			c.TLS = true
		case "LOGIN":
			c.Login = value
		case "METHOD":
			c.Method = value
		case "CERT":
			c.Certificate = value
		case "ROLE":
			c.Role = value
		case "RELAY":
			c.Relay = true
		case "EXEMPT":
			c.Exempt = true
		default:
			return Client{}, ErrClient
		}
	}
	return c, nil
}
