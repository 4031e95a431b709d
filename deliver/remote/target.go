package remote

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"

	"mailraft/internal/directory"
)

// target is a server to connect to, along with the operator's settings for it.
// It comes either from MX records or from a configured address such as
// smtp://host:port, lmtp://host:port or lmtp:///path/to/socket. The smtps and
// lmtps schemes use implicit TLS.
type target struct {
	network  string     // "tcp" or "unix"
	addr     string     // host:port or socket path
	host     string     // name used for certificate verification and in replies
	ip       netip.Addr // specific address to dial; if zero, the dialer chooses
	lmtp     bool
	isProbe  bool              // keeps health check sessions apart in the pool, since they skip login and maybe TLS
	settings directory.NextHop // TLS, login and limits
}

// poolKey identifies a target in the connection pool. Since it includes the
// settings, a session is never reused after they change.
type poolKey struct {
	addr, host string
	ip         netip.Addr
	isProbe    bool
	hop        directory.Addr
	settings   string
}

func (t target) key() poolKey {
	return poolKey{addr: t.addr, host: t.host, ip: t.ip, isProbe: t.isProbe, hop: t.settings.Address, settings: t.settings.Settings()}
}

// Schemes lists the address schemes that Transport supports.
var Schemes = []string{"lmtp", "lmtps", "smtp", "smtps", directory.MX}

var errInvalidTarget = errors.New("invalid mail server address; use lmtp://host:port or smtp://host:port")

// parseTarget parses a configured address into a target with default settings.
// A #LABEL only selects the settings, so it's ignored here.
func parseTarget(addr directory.Addr) (target, error) {
	u, err := url.Parse(string(addr))
	if err != nil {
		return target{}, fmt.Errorf("%q: %w", addr, errInvalidTarget)
	}
	normal := directory.Addr(u.String()) // with the scheme in lowercase
	if !normal.IsSMTP() && !normal.IsLMTP() || u.User != nil || u.RawQuery != "" {
		return target{}, fmt.Errorf("%q: %w", addr, errInvalidTarget)
	}

	t := target{
		network:  "tcp",
		lmtp:     normal.IsLMTP(),
		host:     u.Hostname(),
		settings: directory.NextHop{Address: addr},
	}
	switch {
	case u.Host == "" && u.Path != "" && u.Scheme == "lmtp":
		t.network = "unix"
		t.addr, t.host = u.Path, u.Path
	case u.Hostname() == "" || u.Path != "" && u.Path != "/":
		return target{}, fmt.Errorf("%q: %w", addr, errInvalidTarget)
	default:
		t.addr = net.JoinHostPort(u.Hostname(), addr.Port())
	}
	return t, nil
}

// target parses addr and looks up its current settings.
func (t *Transport) target(addr directory.Addr) (target, error) {
	to, err := parseTarget(addr)
	if err == nil && t.Hop != nil {
		to.settings = t.Hop(addr)
	}
	return to, err
}

// isMX reports whether the server was found through MX records rather than configured.
func (t target) isMX() bool { return t.settings.Address.IsMX() }

// dialNetwork returns the network for net.Dial, restricted to one IP version if
// the settings specify it.
func (t target) dialNetwork() string {
	if t.network == "tcp" && t.settings.IPVersion != 0 {
		return "tcp" + strconv.Itoa(t.settings.IPVersion)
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

// serverName returns the server's name for replies and logs, normally as
// host[address]:port.
func (t target) serverName(c net.Conn) string {
	ip, port, err := net.SplitHostPort(c.RemoteAddr().String())
	if t.network == "unix" || err != nil || ip == t.host {
		return t.addr
	}
	return t.host + "[" + ip + "]:" + port
}
