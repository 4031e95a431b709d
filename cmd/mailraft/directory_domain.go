package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// domainKind defines the "directory domain" commands.
func domainKind() objectKind[api.Domain] {
	return objectKind[api.Domain]{
		name:     "domain",
		plural:   "domains",
		api:      "domains",
		argument: "DOMAIN",
		example:  "example.org --database DB1 --any-mailbox",
		usage:    "A domain either has local mailboxes or is relayed to a next hop. The domain * is the default route for all others.",
		flags: []cli.Flag{
			clearableFlag("database", "`NAME` of the mailbox database for addresses that are not in the directory"),
			boolFlag("any-mailbox", "accept every local part as a mailbox"),
			boolFlag("verify", "verify unlisted recipients with the mailbox server or next hop"),
			boolFlag("listed-only", "relay mail only for recipients listed in the directory, as a backup MX should"),
			clearableFlag("delimiters", "recipient delimiter `CHARACTERS`, such as +-, or none; default: +"),
			stringFlag("next-hop",
				"`URL` to relay to: smtp://HOST:PORT, mx: for the recipient domain's MX records, or mx:DOMAIN for another domain's"),
			stringFlag("kind", "`KIND` of a domain with a next hop: outgoing to route only your own clients' mail, "+
				"or relay to accept its mail from anyone; required if that mail would use a login or mx:"),
			listFlag("sender-route", "`SENDER=URL` to relay mail from an address or @DOMAIN to, for * only; omit URL to remove the route"),
		},
		put: putDomain,
		list: listing[api.Domain]{
			noun:   "domain",
			header: "domain\tkind\tdatabase\tmailboxes\tnext hop",
			row: func(_ mail.Time, d api.Domain) cells {
				// Show which recipients we accept: those listed in the directory,
				// any at all, or those that the destination server confirms
				// ("verified"). "-" means a relay domain without a recipient list.
				recipients := "listed"
				if d.AnyMailbox {
					recipients = "any"
				}
				if !d.CanListAddresses() {
					recipients = "-"
				}
				if d.Verify {
					recipients = "verified"
				}

				hops := orDash(d.NextHop.String())
				for _, r := range d.SenderRoutes {
					hops += ", " + r.Sender + "=" + r.NextHop.String()
				}
				return cells{d.Name, d.Kind, orDash(d.Database), recipients, hops}
			},
		},
	}
}

// putDomain applies the flags to d, and adds it to req.
func putDomain(s *session, req *api.DirectoryRequest, d api.Domain) error {
	hasMailboxes := s.IsSet("database") || s.Bool("any-mailbox")
	if s.IsSet("next-hop") && hasMailboxes {
		return usageError("--next-hop is for relay domains and cannot be combined with --database or --any-mailbox")
	}
	if d.Name == "" {
		d.Name, d.Kind = s.argument, api.Accepted
	}

	// --next-hop and --database (even an empty one) select the kind of domain,
	// so each clears the settings that only apply to the other kind.
	if s.IsSet("next-hop") {
		if !d.IsRelayed() {
			d.Kind = api.Relay
		}
		d.NextHop, d.Database, d.AnyMailbox = directory.Addr(s.String("next-hop")), "", false
	}
	if s.IsSet("database") {
		d.Kind, d.Database = api.Accepted, s.String("database")
		d.NextHop, d.SenderRoutes, d.ListedOnly, d.AnyClient = "", nil, false, false
	}
	if s.IsSet("kind") {
		if err := chooseKind(&d, s.String("kind")); err != nil {
			return err
		}
	}

	setFromFlag(s, "any-mailbox", &d.AnyMailbox)
	setFromFlag(s, "verify", &d.Verify)
	setFromFlag(s, "listed-only", &d.ListedOnly)
	setFromFlag(s, "delimiters", &d.Delimiters)
	if err := editSenderRoutes(&d, s.StringSlice("sender-route")); err != nil {
		return err
	}

	req.Domains = []api.Domain{d}
	return nil
}

// chooseKind applies the value of --kind to d.
func chooseKind(d *api.Domain, name string) error {
	var kind directory.DomainKind
	switch err := kind.UnmarshalText([]byte(name)); {
	case err != nil || kind == api.Accepted:
		return usageError("--kind: want outgoing or relay, got %q", name)
	case !d.IsRelayed():
		return usageError("--kind is for domains with a next hop; add --next-hop")
	case d.Name == directory.DefaultRoute: // strangers can never use it
	case kind == api.Relay:
		d.Kind, d.AnyClient = kind, true
	default:
		d.Kind, d.AnyClient, d.Verify, d.ListedOnly = kind, false, false, false
	}
	return nil
}

// editSenderRoutes applies the values of --sender-route to d, and keeps the
// routes of other senders.
func editSenderRoutes(d *api.Domain, values []string) error {
	for _, value := range values {
		sender, nextHop, ok := strings.CutLast(value, "=") // an address may contain one too
		if !ok || strings.Contains(sender, "://") {        // we don't repeat the value, since the URL may contain a password
			return usageError("--sender-route: want SENDER=URL, such as @news.example.org=smtp://smarthost:587#news")
		}
		route := api.SenderRoute{Sender: directory.SenderKey(sender), NextHop: directory.Addr(nextHop)}

		d.SenderRoutes = slices.DeleteFunc(d.SenderRoutes, func(r api.SenderRoute) bool { return r.Sender == route.Sender })
		if route.NextHop != "" {
			d.SenderRoutes = append(d.SenderRoutes, route)
		}
	}
	return nil
}
