package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"mailraft/deliver/remote"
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
	DKIM        []DKIM                `toml:"dkim"` // keys for signing DSNs and alerts
	// IMAP holds the logins used after a failover to see which messages a
	// mailbox already has.
	IMAP    []IMAP       `toml:"imap"`
	Sources []netip.Addr `toml:"-"` // parsed from SourceAddresses
}

// Credential is a username and password for a next hop. The password is the
// first line of a separate file, which keeps it out of both the configuration
// and the replicated state. The file is read on every login, so changing the
// password doesn't require a restart.
//
// Hosts restricts which servers the password can be sent to. It's configured
// locally because any cluster administrator can change the replicated state.
type Credential struct {
	// Hosts lists the allowed servers, as "host:port" or just "host" for any
	// port. Names are compared as text, without DNS lookups.
	Hosts        []string `toml:"hosts"`
	User         string   `toml:"user"`
	PasswordFile string   `toml:"password-file"`
	TokenFile    string   `toml:"token-file"` // alternative to PasswordFile; an OAuth token that another program refreshes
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
		hasOneSecret := (c.PasswordFile == "") != (c.TokenFile == "")
		if c.User == "" || !hasOneSecret {
			return fmt.Errorf("deliver.credential.%s: requires user and exactly one of password-file and token-file", name)
		}
	}

	return errors.Join(d.completeIMAP(), d.completeDKIM())
}

// Check returns an error if a credential has no hosts or an unreadable password
// file, or if an IMAP login's password or CA file can't be read. The member can
// still run, but can't use that credential or login.
func (d *Deliver) Check() error {
	for _, name := range slices.Sorted(maps.Keys(d.Credentials)) {
		c := d.Credentials[name]
		if len(c.Hosts) == 0 {
			return fmt.Errorf("deliver.credential.%s: requires hosts, the list of servers the password may be sent to", name)
		}
		// Ignore an unreadable token file, since the token may not have been
		// fetched yet.
		if _, err := c.readPassword(); err != nil && c.TokenFile == "" {
			return fmt.Errorf("deliver.credential.%s: %w", name, err)
		}
	}
	for _, c := range d.IMAP {
		if _, err := c.readLogin(); err != nil {
			return fmt.Errorf("deliver.imap: %w", err)
		}
	}
	return nil
}

// Login loads the named credential for use with the server at addr (host:port).
// It returns an error if the credential doesn't exist, isn't allowed for that
// server, or can't be read.
func (d *Deliver) Login(name, addr string) (remote.Credential, error) {
	c, ok := d.Credentials[name]
	if !ok {
		return remote.Credential{}, fmt.Errorf("[deliver.credential.%s] is missing from the configuration", name)
	}
	if !c.allows(addr) {
		return remote.Credential{}, fmt.Errorf("%s is not listed under hosts in [deliver.credential.%s]", addr, name)
	}
	password, err := c.readPassword()
	return remote.Credential{User: c.User, Password: password, IsToken: c.TokenFile != ""}, err
}

// allows reports whether the password may be sent to the server at addr.
func (c Credential) allows(addr string) bool {
	host, _, _ := net.SplitHostPort(addr) // host is empty if addr is a socket path
	return slices.ContainsFunc(c.Hosts, func(name string) bool { return strings.EqualFold(name, host) || strings.EqualFold(name, addr) })
}

// readPassword returns the first line of the password file or token file.
func (c Credential) readPassword() (string, error) {
	b, err := os.ReadFile(cmp.Or(c.PasswordFile, c.TokenFile))
	if err != nil {
		return "", fmt.Errorf("read password: %w", err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return strings.TrimSuffix(line, "\r"), nil
}
