package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"mailraft/internal/mail"
)

// CheckStartup returns an error if a setting would keep this host from opening
// its ports. Loading doesn't check this, since it depends on the host and its
// resolver, and a member should start wherever it can.
func (c *Config) CheckStartup() error {
	if len(c.Socket) >= len(syscall.RawSockaddrUnix{}.Path) {
		return fmt.Errorf("socket: %s is too long for a Unix socket; set socket to a shorter path", c.Socket)
	}
	return cmp.Or(c.checkPorts(), checkLocal("cluster.listen", c.Cluster.Listen))
}

// CheckNewHost returns an error if this host's name or the cluster addresses are
// unfit for a host that has yet to join. An existing member may work in spite of it.
func (c *Config) CheckNewHost() error {
	for _, name := range c.Cluster.MemberNames() {
		if _, ok := addressKey(c.Cluster.Members[name]); !ok {
			return newAddressError("cluster.members."+name, c.Cluster.Members[name])
		}
	}
	if _, ok := addressKey(c.Cluster.Advertise); !ok {
		return newAddressError("cluster.advertise", c.Cluster.Advertise)
	}

	if strings.Contains(c.Hostname, " ") || strings.ContainsFunc(c.Hostname, mail.IsControl) {
		return fmt.Errorf("hostname: %q: must be a name without spaces, such as mx1.example.org", c.Hostname)
	}
	return c.checkLoopback()
}

// checkPorts returns an error if a listener's address is malformed, or collides with another's.
func (c *Config) checkPorts() error {
	type endpoint struct {
		host string // empty for every interface
		port int
	}
	var taken []endpoint
	for _, addr := range append([]string{c.Cluster.Listen, c.HTTP.Listen}, c.SMTP.Addresses()...) {
		host, service, _ := net.SplitHostPort(addr)
		port, err := net.LookupPort("tcp", service)
		if err != nil || strings.Contains(addr, " ") {
			return fmt.Errorf("listen: %q: must be host:port, with a port up to 65535 and no spaces", addr)
		}
		if net.ParseIP(host).IsUnspecified() {
			host = ""
		}

		collides := func(e endpoint) bool { return e.port == port && (e.host == host || e.host == "" || host == "") }
		if port != 0 && slices.ContainsFunc(taken, collides) {
			return fmt.Errorf("listen: %s: port %d is used twice; give the cluster, HTTP and each SMTP listener its own port", addr, port)
		}
		taken = append(taken, endpoint{host: host, port: port})
	}
	return nil
}

// checkLoopback returns an error if the cluster port can't be reached because of a
// loopback address. Debian, for example, resolves a host's own name to 127.0.1.1.
func (c *Config) checkLoopback() error {
	listen, own := resolve(c.Cluster.Listen), resolve(c.Cluster.Members[c.Name])
	isRemote := func(addr string) bool { return resolve(addr).IsGlobalUnicast() }
	switch {
	case listen.IsLoopback() && c.Cluster.FormsItself() && slices.ContainsFunc(c.Cluster.Peers, isRemote):
		return fmt.Errorf("cluster.listen: %s means the loopback address %s, which the other members cannot reach; "+
			"remove the setting, and list this host's real address in cluster.members", c.Cluster.Listen, listen)
	case listen.IsGlobalUnicast() && own.IsLoopback():
		return fmt.Errorf("cluster.members.%s: this host resolves it to %s, so it cannot reach itself at cluster.listen; "+
			"remove cluster.listen, or correct /etc/hosts", c.Name, own)
	}
	return nil
}

// resolve returns the IP address in addr, a host:port, or the zero value if it's unknown.
func resolve(addr string) netip.Addr {
	a, _ := net.ResolveTCPAddr("tcp", addr) // nil after an error
	return a.AddrPort().Addr().Unmap()
}

// CheckAddresses returns an error if a listener's address doesn't belong to this
// host. It ignores the ports, which a running member is using.
//
// This isn't part of [Config.Check], because an address can appear later, as a
// floating one does.
func (c *Config) CheckAddresses() error {
	err := cmp.Or(
		checkLocal("cluster.listen", c.Cluster.Listen),
		checkLocal("http.listen", c.HTTP.Listen),
		checkLocal("smtp.listen", c.SMTP.Listen),
	)
	for _, l := range c.SMTP.Listeners {
		err = cmp.Or(err, checkLocal("smtp.listener", l.Listen))
	}
	return err
}

// CheckSources returns an error if a source address doesn't belong to this
// host, which makes every connection of that IP version fail.
func (d *Deliver) CheckSources() (err error) {
	for _, a := range d.Sources {
		err = cmp.Or(err, checkLocal("deliver.source-address", net.JoinHostPort(a.String(), "0")))
	}
	return err
}

// checkLocal tries to bind the host in addr, which is host:port or empty. key is
// used in the error message.
func checkLocal(key, addr string) error {
	host, _, _ := net.SplitHostPort(addr)
	if host == "" {
		return nil
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return fmt.Errorf("%s: %s is not an address of this host; correct the setting or add the address (%w)", key, host, err)
	}
	return l.Close()
}
