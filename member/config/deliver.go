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

// Deliver configures how this member connects to other servers: its addresses, its
// DNS resolvers and its passwords. How mail is delivered to a next hop is part of the
// replicated state; see "mailraft directory next-hop".
type Deliver struct {
	Hello           string                `toml:"hello"`           // name in EHLO; default: hostname
	SourceAddresses []string              `toml:"source-address"`  // local; one IPv4 and one IPv6 at most; default: chosen by the system
	Resolvers       []string              `toml:"resolvers"`       // host:port of DNS resolvers; default: those of /etc/resolv.conf
	ConnectionsMax  int                   `toml:"connections-max"` // simultaneous deliveries; default 100
	ConnectionsHost int                   `toml:"connections-per-host"`
	MessagesMax     int                   `toml:"messages-per-connection"`
	Credentials     map[string]Credential `toml:"credential"`
	DKIM            []DKIM                `toml:"dkim"` // keys for the notices that this member writes
	IMAP            []IMAP                `toml:"imap"`
	Sources         []netip.Addr          `toml:"-"` // SourceAddresses, parsed
}

// Credential is a login at a next hop. The password is the first line of a file of
// its own, so that it is neither in the configuration nor in the replicated state.
// The file is read at each login, so a new password needs no restart.
//
// The servers that may get the password are listed here, and not in the replicated state,
// because every administrator of the boundary can change that state.
type Credential struct {
	Hosts        []string `toml:"hosts"` // as in the addresses of next hops and copies; host:port allows only this port
	User         string   `toml:"user"`
	PasswordFile string   `toml:"password-file"`
	TokenFile    string   `toml:"token-file"` // instead of PasswordFile: an OAuth token, which another program renews
}

// complete reads the addresses. Its error names the first invalid key.
func (d *Deliver) complete() error {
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

	if d.ConnectionsMax < 0 || d.ConnectionsHost < 0 || d.MessagesMax < 0 {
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

// Check returns an error if a credential cannot be used.
func (d *Deliver) Check() error {
	for _, name := range slices.Sorted(maps.Keys(d.Credentials)) {
		c := d.Credentials[name]
		if len(c.Hosts) == 0 {
			return fmt.Errorf("deliver.credential.%s: requires hosts, the list of servers the password may be sent to", name)
		}
		// A token may not have been fetched yet. That must not keep the member from starting.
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

// Login reads the user and the password of a credential for the server at addr, which is host:port.
func (d *Deliver) Login(name, addr string) (remote.Credential, error) {
	c, ok := d.Credentials[name]
	if !ok {
		return remote.Credential{}, fmt.Errorf("[deliver.credential.%s] is missing from the configuration", name)
	}
	if !c.isFor(addr) {
		return remote.Credential{}, fmt.Errorf("%s is not listed under hosts in [deliver.credential.%s]", addr, name)
	}
	password, err := c.readPassword()
	return remote.Credential{User: c.User, Password: password, IsToken: c.TokenFile != ""}, err
}

// isFor reports whether the password may be sent to the server at addr.
func (c Credential) isFor(addr string) bool {
	host, _, _ := net.SplitHostPort(addr) // the path of a socket has no host
	return slices.ContainsFunc(c.Hosts, func(name string) bool { return strings.EqualFold(name, host) || strings.EqualFold(name, addr) })
}

func (c Credential) readPassword() (string, error) {
	b, err := os.ReadFile(cmp.Or(c.PasswordFile, c.TokenFile))
	if err != nil {
		return "", fmt.Errorf("read password: %w", err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return strings.TrimSuffix(line, "\r"), nil
}
