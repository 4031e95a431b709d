package config

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Deliver configures this member's outgoing connections, including source
// addresses, DNS resolvers and credentials. Settings for an individual next hop
// are replicated instead; see "mailraft directory next-hop".
type Deliver struct {
	HELOName        string   `toml:"helo-name"`       // EHLO name; defaults to Config.Hostname
	SourceAddresses []string `toml:"source-address"`  // at most one IPv4 and one IPv6; chosen by the OS if unset
	Resolvers       []string `toml:"resolvers"`       // DNS resolvers as IP[:port]; default from /etc/resolv.conf
	MaxConnections  int      `toml:"connections-max"` // concurrent deliveries; default 100
	// MaxConnectionsPerHost limits the connections to one MX host. Zero means 20.
	MaxConnectionsPerHost int `toml:"connections-per-host"`
	// MaxMessages limits the messages sent over one connection. Zero means 100.
	MaxMessages int `toml:"messages-per-connection"`
	// Credentials is keyed by the name that a next hop's credential setting refers to.
	Credentials map[string]Credential `toml:"credential"`
	DKIM        []DKIM                `toml:"dkim"` // keys for signing mail
	// Webhooks is keyed by the name that an application's webhook setting refers to.
	Webhooks map[string]Webhook `toml:"webhook"`
	// IMAP holds the logins used after a failover to see which messages a
	// mailbox already has.
	IMAP    []IMAP       `toml:"imap"`
	Sources []netip.Addr `toml:"-"` // parsed from SourceAddresses
}

// complete parses and validates the [deliver] section. The error identifies the
// invalid key. Unlike an error from Check, it makes the whole configuration
// file invalid.
func (d *Deliver) complete() error {
	d.Sources = nil
	for _, s := range d.SourceAddresses {
		a, err := netip.ParseAddr(s)
		isSameFamily := func(b netip.Addr) bool { return a.Is4() == b.Is4() }
		if err != nil || slices.ContainsFunc(d.Sources, isSameFamily) {
			return fmt.Errorf("deliver.source-address: %q: expected at most one IPv4 and one IPv6 address", s)
		}
		d.Sources = append(d.Sources, a)
	}

	for i, s := range d.Resolvers {
		if _, _, err := net.SplitHostPort(s); err != nil {
			s = net.JoinHostPort(strings.Trim(s, "[]"), "53")
		}
		if a, err := netip.ParseAddrPort(s); err != nil || a.Port() == 0 {
			return fmt.Errorf("deliver.resolvers: %q: must be an IP address with an optional port (default 53)", d.Resolvers[i])
		}
		d.Resolvers[i] = s
	}

	if d.MaxConnections < 0 || d.MaxConnectionsPerHost < 0 || d.MaxMessages < 0 {
		return fmt.Errorf("deliver.connections-max, connections-per-host and messages-per-connection: must be greater than 0")
	}

	for name, c := range d.Credentials {
		if err := c.validate(); err != nil {
			return fmt.Errorf("deliver.credential.%s: %w", name, err)
		}
	}

	for name, w := range d.Webhooks {
		if err := w.validate(name); err != nil {
			return fmt.Errorf("deliver.webhook.%s: %w", name, err)
		}
	}

	return errors.Join(d.completeIMAP(), d.completeDKIM())
}

// Check returns an error if a credential has no hosts, an unreadable file or an
// expired certificate, or if a file for an IMAP login, DKIM key or webhook can't be
// used. The member can still run.
func (d *Deliver) Check() error {
	_, err := d.FindUnusable()
	return err
}

// FindUnusable is like [Deliver.Check], but also names the setting at fault.
func (d *Deliver) FindUnusable() (setting string, err error) {
	for _, name := range slices.Sorted(maps.Keys(d.Credentials)) {
		if err := d.Credentials[name].check(); err != nil {
			return "deliver.credential." + name, fmt.Errorf("deliver.credential.%s: %w", name, err)
		}
	}
	for _, c := range d.IMAP {
		if _, err := c.readLogin(); err != nil {
			return "deliver.imap", fmt.Errorf("deliver.imap: %w", err)
		}
	}
	for _, k := range d.DKIM {
		if _, err := d.SigningKey(k.Domain); err != nil {
			return "deliver.dkim", err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(d.Webhooks)) {
		if _, err := d.Endpoint(name); err != nil {
			return "deliver.webhook." + name, err
		}
	}
	return "", nil
}
