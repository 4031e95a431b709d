package remote

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"mailraft/internal/directory"
)

// target is a server to connect to, with the settings that the operator has made for its
// address. It comes from MX records, or is parsed from a configured address: lmtp://host:port,
// lmtp:///path/of/socket, smtp://host:port, or lmtps or smtps for TLS from the first byte.
//
// Idle sessions are kept by target. Because the settings are part of it, no session is used
// after they have changed.
type target struct {
	network string     // "tcp" or "unix"
	addr    string     // as for net.Dial
	host    string     // name in the certificate and in replies
	ip      netip.Addr // the address of host to connect to; zero: the first that answers
	lmtp    bool
	isProbe bool              // keeps the sessions of probes apart, because they have no login, and may lack TLS
	hop     directory.NextHop // the settings: TLS, login and limits
}

// Schemes are the schemes of the addresses to which this package delivers.
var Schemes = []string{"lmtp", "lmtps", "smtp", "smtps", directory.MX}

var defaultPorts = map[string]string{"lmtp": "24", "lmtps": "24", "smtp": "25", "smtps": "465"}

var errTarget = errors.New("invalid mail server address; use lmtp://host:port or smtp://host:port")

func parseTarget(addr string) (target, error) {
	u, err := url.Parse(addr)
	if err != nil {
		return target{}, fmt.Errorf("%q: %w", addr, errTarget)
	}
	port, known := defaultPorts[u.Scheme]
	if !known || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return target{}, fmt.Errorf("%q: %w", addr, errTarget)
	}

	t := target{
		network: "tcp",
		lmtp:    strings.HasPrefix(u.Scheme, "lmtp"),
		host:    u.Hostname(),
		hop:     directory.NextHop{Address: addr},
	}
	switch {
	case u.Host == "" && u.Path != "" && u.Scheme == "lmtp":
		t.network = "unix"
		t.addr, t.host = u.Path, u.Path
	case u.Hostname() == "" || u.Path != "" && u.Path != "/":
		return target{}, fmt.Errorf("%q: %w", addr, errTarget)
	default:
		t.addr = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))
	}
	return t, nil
}

// target parses an address and adds its current settings.
func (t *Transport) target(addr string) (target, error) {
	to, err := parseTarget(addr)
	if err == nil && t.Hop != nil {
		to.hop = t.Hop(addr)
	}
	return to, err
}

// isStranger reports whether the server was found by MX records, and not configured.
func (t target) isStranger() bool { return strings.HasPrefix(t.hop.Address, directory.MX+":") }

// dialNetwork returns the network for net.Dial, with the version of IP if the settings name one.
func (t target) dialNetwork() string {
	if t.network == "tcp" && t.hop.IPVersion != 0 {
		return "tcp" + strconv.Itoa(t.hop.IPVersion)
	}
	return t.network
}

// dialAddress returns the address for net.Dial.
func (t target) dialAddress() string {
	if !t.ip.IsValid() {
		return t.addr
	}
	_, port, _ := net.SplitHostPort(t.addr)
	return net.JoinHostPort(t.ip.String(), port)
}

// serverName returns the name of a connected server for replies and logs:
// host[address]:port.
func (t target) serverName(c net.Conn) string {
	ip, port, err := net.SplitHostPort(c.RemoteAddr().String())
	if t.network == "unix" || err != nil || ip == t.host {
		return t.addr
	}
	return t.host + "[" + ip + "]:" + port
}
