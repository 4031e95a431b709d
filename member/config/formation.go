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

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file handles the settings that let a cluster form itself (see package
// formation). Every host can use the same file, so each finds its own name and
// address in the list of members.

// DefaultClusterName is the name of a cluster whose administrator didn't choose one.
const DefaultClusterName = "mailraft"

// minExpectedMembers is the smallest cluster that survives the loss of a host.
const minExpectedMembers = 3

// systemHostname is a variable for tests.
var systemHostname = os.Hostname

// FormsItself reports whether hosts join with a shared secret rather than only with tokens.
func (c *Cluster) FormsItself() bool { return len(c.Members) > 0 }

// MemberNames returns the names of the expected members in sorted order.
func (c *Cluster) MemberNames() []string { return slices.Sorted(maps.Keys(c.Members)) }

// ErrPublicSecret means that the join secret's file has the wrong mode.
var ErrPublicSecret = errors.New("the secret gives access to all mail, but any user can access the file")

// JoinSecret reads and checks the join secret. If the error wraps
// [ErrPublicSecret], the secret is returned too, but only so that it can be revoked.
func (c *Cluster) JoinSecret() (pki.JoinSecret, error) {
	secret, err := readJoinSecret(c.JoinSecretFile)
	if err != nil {
		return secret, fmt.Errorf("cluster.join-secret-file: %w", err)
	}
	return secret, nil
}

func readJoinSecret(file string) (pki.JoinSecret, error) {
	info, err := os.Stat(file)
	if err != nil {
		return pki.JoinSecret{}, err
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return pki.JoinSecret{}, err
	}

	secret, err := pki.ParseJoinSecret(string(text))
	if err == nil && info.Mode().Perm()&0o007 != 0 {
		err = fmt.Errorf("%w; run: %s", ErrPublicSecret, phrase.ShellCommand("chmod o=", file))
	}
	return secret, err
}

// WithCurrentMembers returns c, with the formation settings that its file has
// now. They take effect without a reload, because Kubernetes only restarts the
// old members once the new ones have joined. This member's own addresses do
// need one, so it only sets HasMoved. If the file is invalid, it only sets IsOutdated.
func (c *Config) WithCurrentMembers() Config {
	current := *c
	loaded, _, err := c.LoadChanged()
	if err != nil {
		current.IsOutdated = true
		return current
	}

	current.HasMoved = loaded.Cluster.Listen != c.Cluster.Listen || loaded.Cluster.Advertise != c.Cluster.Advertise
	current.Cluster = loaded.Cluster
	current.Cluster.Listen, current.Cluster.Advertise = c.Cluster.Listen, c.Cluster.Advertise
	if loaded.HasName(c.Name) { // its entry may have been respelled
		current.Name = loaded.Name
	}
	return current
}

// HasName reports whether c is the configuration of the member that joined under
// the given name, which the hostname or cluster.members may now spell differently.
func (c *Config) HasName(name string) bool {
	isUnlisted := c.Cluster.FormsItself() && c.Cluster.Members.Find(name) == ""
	return hostKey(name) == hostKey(c.Name) || isUnlisted && isSameHost(name, c.Name)
}

// completeFormation validates the formation settings, and derives the defaults
// for this member's name and addresses from them.
func (c *Config) completeFormation() error {
	cl := &c.Cluster
	if !cl.FormsItself() {
		if cl.JoinSecretFile != "" || cl.Witness != "" || cl.Name != "" {
			return errors.New("cluster.members: required by cluster.join-secret-file, cluster.name and cluster.witness")
		}
		return nil
	}
	cl.Name = cmp.Or(cl.Name, DefaultClusterName)
	if err := cl.checkMembers(); err != nil {
		return err
	}

	if c.Name == "" {
		hostname, err := systemHostname()
		if err != nil {
			return fmt.Errorf("name: not set, and the system hostname is unavailable: %w", err)
		}
		if c.Name, err = cl.Members.nameFor(hostname, storedName(c.Dir)); err != nil {
			return err
		}
	}

	// From here on, names are spelled as in the list.
	c.Name, cl.Witness = cmp.Or(cl.Members.Find(c.Name), c.Name), cl.Members.Find(cl.Witness)

	// A member that's no longer listed may still have to hand over its mail.
	own, isListed := cl.Members[c.Name]
	if !isListed && cl.Listen == "" {
		return c.CheckIsListed()
	}
	if cl.Listen == "" {
		cl.Listen = listenAddress(own)
	}
	cl.Advertise = cmp.Or(cl.Advertise, own)

	for _, name := range cl.MemberNames() {
		if name != c.Name && !slices.Contains(cl.Peers, cl.Members[name]) {
			cl.Peers = append(cl.Peers, cl.Members[name])
		}
	}
	return nil
}

// CheckIsListed returns an error if there's a list of members that lacks this host.
func (c *Config) CheckIsListed() error {
	if c.Cluster.FormsItself() && c.Cluster.Members[c.Name] == "" {
		return fmt.Errorf("cluster.members: doesn't list %s; add it, or set name to this host's entry", c.Name)
	}
	return nil
}

func (c *Cluster) checkMembers() error {
	switch {
	case len(c.Members) < minExpectedMembers:
		return fmt.Errorf("cluster.members: must list at least %d members, including any witness", minExpectedMembers)
	case c.JoinSecretFile == "":
		return errors.New("cluster.join-secret-file: required by cluster.members; create the secret with: openssl rand -hex 32")
	case c.Witness != "" && c.Members.Find(c.Witness) == "":
		return fmt.Errorf("cluster.witness: %q is not in cluster.members; set it to one of %s",
			c.Witness, strings.Join(c.MemberNames(), ", "))
	}

	owners := map[string]string{} // by the key of a name or an address
	for _, name := range c.MemberNames() {
		host, port, err := net.SplitHostPort(c.Members[name])
		addr, _ := addressKey(c.Members[name]) // CheckNewHost is stricter
		other := cmp.Or(owners[hostKey(name)], owners[addr])
		switch {
		case hostKey(name) == "" || !mail.IsSafeName(name):
			return fmt.Errorf("cluster.members: %q: must be a single word of letters, digits, dots, hyphens and underscores", name)
		case err != nil || host == "" || port == "" || port == "0":
			return newAddressError("cluster.members."+name, c.Members[name])
		case other != "":
			return fmt.Errorf("cluster.members.%s: another member, %s, has the same name or address, ignoring case; "+
				"remove or correct one of them", name, other)
		}
		owners[hostKey(name)], owners[addr] = name, name
	}
	return nil
}

// listenAddress returns the address to listen on in order to be reachable at
// addr. For a hostname, that's every interface, because a host often resolves
// its own name to a loopback address.
func listenAddress(addr string) string {
	if _, err := netip.ParseAddrPort(addr); err == nil {
		return addr
	}
	_, port, _ := net.SplitHostPort(addr)
	return ":" + port
}
