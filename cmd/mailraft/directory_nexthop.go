package main

import (
	"cmp"
	"os"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// nextHopKind defines the commands "directory next-hop". A next hop is a server to which members deliver mail. It needs an
// entry only if its deliveries need special settings, such as TLS, a login or limits.
func nextHopKind() objectKind[api.NextHop] {
	return objectKind[api.NextHop]{
		name:     "next-hop",
		plural:   "next hops",
		api:      "next-hops",
		argument: "URL",
		example:  "smtp://smarthost:25 --tls verified --credential isp",
		usage: "The properties of a next hop apply to all deliveries to its URL, also if that is a copy of a mailbox database.\n" +
			"URL is smtp://, smtps://, lmtp:// or lmtps:// with HOST:PORT, or mx:DOMAIN, or mx: for all hosts that are found by MX records.",
		flags: []cli.Flag{
			stringFlag("tls",
				"`POLICY`: off, may (if the server offers it), required, verified (required, with a valid certificate), or default"),
			clearableFlag("ca", "`FILE` with the only trusted CA certificates; empty for those of the host"),
			clearableFlag("tls-name", "`NAME` that the certificate must have, if it differs from the host name"),
			clearableFlag("credential", "`NAME` of the credential in each member's configuration, to log in"),
			boolFlag("keep-detail", "keep +detail in recipient addresses, for mailbox servers that support subaddresses"),
			intFlag("ip-version", "`VERSION` of IP that connections must use: 4, 6, or 0 for both"),
			intFlag("recipients-max", "`NUMBER` of recipients in one transaction; 0 for no limit"),
			intFlag("messages-max", "`NUMBER` of messages on one connection; 0 for the limit in each member's configuration"),
			clearableFlag("helo-name", "`NAME` in EHLO; empty for the name in each member's configuration"),
			boolFlag("no-dsn", "never use the DSN extension of the server"),
		},
		put: putNextHop,
		list: listing[api.NextHop]{
			noun:   "next hop",
			header: "next hop\tsettings",
			row:    func(_ mail.Time, h api.NextHop) cells { return cells{h.Address, h.Settings()} },
		},
	}
}

// putNextHop adds a next hop to an order, with the properties for which flags are set. The file of --ca is read here and
// stored with the next hop, so that the members need no copy of it.
func putNextHop(s *session, o *api.DirectoryOrder, h api.NextHop) error {
	h.Address = cmp.Or(h.Address, s.argument)

	if s.IsSet("tls") {
		h.TLS = 0
		if t := s.String("tls"); t != "default" {
			if err := h.TLS.UnmarshalText([]byte(t)); err != nil {
				return usageError("--%v", err)
			}
		}
	}

	if s.IsSet("ca") {
		h.CA = ""
		if name := s.String("ca"); name != "" {
			pem, err := os.ReadFile(name)
			if err != nil {
				return err
			}
			h.CA = string(pem)
		}
	}

	setFromFlag(s, "tls-name", &h.TLSName)
	setFromFlag(s, "credential", &h.Credential)
	setFromFlag(s, "keep-detail", &h.KeepDetail)
	setFromFlag(s, "ip-version", &h.IPVersion)
	setFromFlag(s, "recipients-max", &h.RecipientsMax)
	setFromFlag(s, "messages-max", &h.MessagesMax)
	setFromFlag(s, "helo-name", &h.Hello)
	setFromFlag(s, "no-dsn", &h.NoDSN)

	o.NextHops = []api.NextHop{h}
	return nil
}
