package main

import (
	"cmp"
	"net/url"
	"os"
	"slices"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// nextHopCommand returns the "directory next-hop" commands.
func nextHopCommand() *cli.Command {
	c := objectCommand(nextHopKind())
	c.Subcommands = append(c.Subcommands, newQuery("test URL",
		"log in to a next hop from every member, without sending mail\n"+
			"Exits with status 1 if any member fails. Don't run it periodically, since failed logins can lock the account.",
		oneArgument, testNextHop))
	return c
}

// testNextHop implements "directory next-hop test".
func testNextHop(s *session) error {
	t, err := post[api.LoginTest](s, "/v1/next-hops/"+url.PathEscape(s.argument)+"/test", nil, &api.ChangeRequest{})
	if err != nil {
		return err
	}

	table := listing[api.LoginResult]{
		noun:   "member",
		header: "member\tresult\tdetails",
		row: func(_ mail.Time, r api.LoginResult) cells {
			if r.Error != "" {
				return cells{r.Member, "failed", r.Error}
			}
			return cells{r.Member, "ok", r.Session}
		},
	}
	err = printDocument(s, t, t.NextHop /* id */, func(w screen) { table.printTable(w, api.List[api.LoginResult]{Items: t.Results}) })
	if err == nil && slices.ContainsFunc(t.Results, func(r api.LoginResult) bool { return r.Error != "" }) {
		return exit{code: exitFailed}
	}
	return err
}

// nextHopKind defines the "directory next-hop" commands. A next hop is any
// server that members deliver to. It only needs an entry if it requires special
// settings, such as TLS, authentication or limits.
func nextHopKind() objectKind[api.NextHop] {
	return objectKind[api.NextHop]{
		name:     "next-hop",
		plural:   "next hops",
		api:      "next-hops",
		argument: "URL",
		example:  "smtp://smarthost:25 --tls verified --credential isp",
		usage: "A next hop's settings apply to all deliveries to its URL, including deliveries to a database copy.\n" +
			"URL is smtp://, smtps://, lmtp:// or lmtps:// followed by HOST:PORT; mx:DOMAIN; or mx: for all hosts found by MX lookup.\n" +
			"Add #LABEL to an SMTP URL to give the same server a separate queue and separate settings.",
		flags: []cli.Flag{
			stringFlag("tls",
				"TLS `POLICY`: off, may (opportunistic), required, verified (required, with a valid certificate) or default"),
			clearableFlag("ca", "`FILE` of CA certificates to trust instead of the system CAs; empty to use the system CAs"),
			clearableFlag("tls-name", "`NAME` to expect in the server certificate, if different from the hostname"),
			clearableFlag("credential", "`NAME` of the credential to authenticate with, as defined in each member's configuration"),
			boolFlag("keep-detail", "keep +detail in recipient addresses, for mailbox servers that support subaddresses"),
			intFlag("ip-version", "IP `VERSION` to use: 4, 6, or 0 for both"),
			intFlag("recipients-max", "maximum `NUMBER` of recipients per transaction; 0 for no limit"),
			intFlag("messages-max", "maximum `NUMBER` of messages per connection; 0 to use each member's configured limit"),
			clearableFlag("helo-name", "`NAME` to send in EHLO; empty to use each member's configured name"),
			boolFlag("no-dsn", "do not use the server's DSN extension"),
			clearableFlag("rate", "maximum `RATE` of messages from all members together, such as 30/1m; empty for no limit"),
			intFlag("connections-max", "maximum `NUMBER` of connections from all members together; 0 for no limit"),
			boolFlag("retry-rejected", "always keep rejected mail queued, unless the server blames the recipient or the message"),
			clearableFlag("fallback", "`URL` of a smart host to use if connecting or logging in fails; empty for none"),
			clearableListFlag("remove-header", "`NAME` of a header field to remove from relayed mail"),
			clearableListFlag("add-header", "header `FIELD` to add, as 'NAME: VALUE', in place of any with that name"),
			clearableListFlag("dkim", "`DOMAIN` to sign submitted mail for, with the key in each member's configuration"),
		},
		put: putNextHop,
		list: listing[api.NextHop]{
			noun:   "next hop",
			header: "next hop\tsettings",
			row:    func(_ mail.Time, h api.NextHop) cells { return cells{h.Address, h.Settings()} },
		},
	}
}

// putNextHop applies the command's flags to h and adds the result to req. h is
// the zero value for "add", and has the current settings for "set". We send the
// contents of the --ca file rather than its name, so the members don't need
// their own copies.
func putNextHop(s *session, req *api.DirectoryRequest, h api.NextHop) error {
	h.Address = cmp.Or(h.Address, directory.Addr(s.argument))

	if s.IsSet("tls") {
		// Zero means the default policy, which depends on the URL's scheme and
		// the other settings.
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
	setFromFlag(s, "recipients-max", &h.MaxRecipients)
	setFromFlag(s, "messages-max", &h.MaxMessages)
	setFromFlag(s, "helo-name", &h.HELOName)
	setFromFlag(s, "no-dsn", &h.NoDSN)
	setFromFlag(s, "rate", &h.Rate)
	setFromFlag(s, "connections-max", &h.MaxConnections)
	setFromFlag(s, "retry-rejected", &h.RetryRejected)
	setFromFlag(s, "fallback", (*string)(&h.Fallback))

	err := cmp.Or(
		setListFromFlag(s, req, "remove-header", &h.RemoveHeaders),
		setListFromFlag(s, req, "add-header", &h.AddHeaders),
		setListFromFlag(s, req, "dkim", &h.DKIM),
	)
	req.NextHops = []api.NextHop{h}
	return err
}
