package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Mail clients must only ever reach the active server of a pair, so HAProxy
// takes over the mail client ports (IMAP, POP3 and ManageSieve) on both
// servers. This file finds Dovecot's listeners and prepares the values for a
// template that moves them to other ports. It enables the PROXY protocol there,
// so that Dovecot's connection limits and TLS rules still see the real client
// address.

// Offsets from a mail client port to the ports that Dovecot listens on instead.
// For example, port 143 is replaced by 10143 and 20143.
const (
	MovedPortOffset  = 10000 // for connections from HAProxy
	DirectPortOffset = 20000 // IMAP without the PROXY protocol, for members that query a specific server
)

// UserPort is a mail client listener as the site configured it, before it was moved.
type UserPort struct {
	Service   string   `json:"Service"` // such as "imap-login"
	Name      string   `json:"Name"`    // such as "imaps"
	Port      int      `json:"Port"`
	Addresses []string `json:"Addresses"` // "*" means all IPv4 addresses, "::" all IPv6 addresses
	HasTLS    bool     `json:"HasTLS"`    // implicit TLS (RFC 8314)
}

// Moved returns the Dovecot port that HAProxy connects to.
func (p UserPort) Moved() int { return p.Port + MovedPortOffset }

// Direct returns the port that cluster members use to bypass HAProxy, or 0 if p
// isn't an IMAP listener.
func (p UserPort) Direct() int {
	if p.Service != "imap-login" {
		return 0
	}
	return p.Port + DirectPortOffset
}

// ListUserPorts returns the IMAP, POP3 and ManageSieve listeners that the site
// has enabled. An error means that HAProxy can't take them over: there are
// none, one is already behind a proxy, or the top-level listen setting can't be
// read. In the last case it still returns the ports, but their Addresses may be
// empty.
func (s *Setup) ListUserPorts(ctx context.Context) (ports []UserPort, err error) {
	listen, err := s.Server().ReadSetting(ctx, "listen")
	for _, p := range []struct{ protocol, service string }{{"imap", "imap-login"}, {"pop3", "pop3-login"}, {"sieve", "managesieve-login"}} {
		for _, found := range s.siteServices.find("service " + p.service + "/inet_listener*/port") {
			get := func(name string) string { return s.siteServices.getFor("", strings.Join(found.sections, "/")+"/"+name) }
			port := UserPort{Service: p.service, Addresses: s.listenAddresses(found, listen), HasTLS: get("ssl") == "yes"}
			port.Name = strings.TrimPrefix(found.sections[1], "inet_listener ")
			port.Port, _ = strconv.Atoi(found.value) // validated by doveconf

			tlsUnavailable := port.HasTLS && s.site.getFor("" /* protocol */, "ssl") == "no"
			isClosed := port.Port == 0 || tlsUnavailable
			if isClosed || !s.site.serves(p.protocol) {
				continue
			}
			if get("haproxy") == "yes" {
				return nil, fmt.Errorf("port %d in Dovecot is already behind a proxy; configure that proxy to route to the active copy",
					port.Port)
			}
			ports = append(ports, port)
		}
	}

	if len(ports) == 0 {
		return nil, errors.New(`"doveconf service" shows no IMAP or POP3 port`)
	}
	// err is still the result of reading the listen setting.
	return ports, err
}

// SiteListenNetworks returns the addresses on which the site's own LMTP or
// doveadm listeners use port. Our firewall rules restrict the ports that
// mailraft uses, but leave these addresses open. Hostnames are resolved, and
// wildcards are returned in CIDR notation.
func (s *Setup) SiteListenNetworks(ctx context.Context, port int) (networks []string, err error) {
	listeners := s.siteServices.find("service doveadm/inet_listener*/port")
	if s.site.serves("lmtp") {
		listeners = append(listeners, s.siteServices.find("service lmtp/inet_listener*/port")...)
	}

	for _, l := range listeners {
		if l.value != strconv.Itoa(port) {
			continue
		}
		listen, err := s.Server().ReadSetting(ctx, "listen")
		if err != nil {
			return nil, err
		}

		for _, name := range s.listenAddresses(l, listen) {
			if all, isWildcard := wildcards[name]; isWildcard {
				networks = append(networks, all)
				continue
			}
			addrs, err := net.DefaultResolver.LookupHost(ctx, name)
			if err != nil {
				return nil, fmt.Errorf("resolve listen address for Dovecot port %d: %w", port, err)
			}
			networks = append(networks, addrs...)
		}
	}
	return networks, nil
}

var wildcards = map[string]string{"*": anyIPv4 + "/0", anyIPv4: anyIPv4 + "/0", "::": "::/0"}

var anyIPv4 = net.IPv4zero.String()

// listenAddresses returns the addresses of one of the site's listeners, which
// is identified by any setting inside its section. If neither the listener nor
// its service specifies addresses, it uses globalListen, the value of the
// top-level listen setting.
func (s *Setup) listenAddresses(listenerSetting setting, globalListen string) []string {
	service, listener := listenerSetting.sections[0], strings.Join(listenerSetting.sections, "/")
	get := func(section, name string) string { return s.siteServices.getFor("" /* protocol */, section+"/"+name) }

	// A listener's setting is called address in Dovecot 2.3, and listen in 2.4.
	list := cmp.Or(get(listener, "address"), get(listener, "listen"), get(service, "listen"), globalListen)
	return strings.Fields(strings.NewReplacer(",", " ", "[", "", "]", "").Replace(list))
}

// localLogin is a protocol for which programs on the two servers, such as
// webmail, may log in without TLS. The template only uses it for Dovecot 2.3.
type localLogin struct {
	Protocol    string
	RequiresTLS bool // the site has "ssl = required", which the template relaxes to "ssl = yes" for these programs
}

// addProxy fills in the values for the template files/proxy.conf, for both
// versions of Dovecot. It does nothing until "mailraft host connect" has set
// a.Proxies.
func (a *configAdditions) addProxy() {
	if len(a.Proxies) == 0 {
		return
	}
	a.ProxyNetworks = strings.Join(a.Proxies, " ")

	// Listen in the address family that the servers use to reach each other.
	// Proxies starts with the loopback addresses of both families and ends with
	// the servers' addresses, so the last entry tells us which that is.
	a.ProxyListen = "*"
	if strings.Contains(a.Proxies[len(a.Proxies)-1], ":") {
		a.ProxyListen = "::"
	}

	// Behind a proxy, Dovecot 2.3 can't tell that webmail is local and would
	// require TLS, so our template allows cleartext logins from a.Proxies.
	// Listing those addresses in login_trusted_networks would work too, but it
	// would let any local user spoof their address and inject login fields.
	for _, protocol := range []string{"imap", "pop3", "sieve"} {
		if a.site.serves(protocol) {
			a.LocalLogins = append(a.LocalLogins, localLogin{Protocol: protocol, RequiresTLS: a.site.getFor(protocol, "ssl") == "required"})
		}
	}

	a.RequiresTLS = a.mustRequireTLS()
	if paths := a.listIneffectiveTLSRules(); len(paths) > 0 {
		a.addNote("Behind HAProxy, Dovecot 2.4 accepts logins without TLS wherever ssl isn't set to required, so check %s. "+
			`See "Logins without TLS on Dovecot 2.4" in docs/pair/clients.md.`, strings.Join(paths, " and "))
	}
}

// listIneffectiveTLSRules returns the paths of the settings under which Dovecot
// 2.4 refuses logins without TLS now, but will accept them behind HAProxy.
func (s *Setup) listIneffectiveTLSRules() (paths []string) {
	if s.Version != "2.4" {
		return nil
	}
	globalSSL := s.site.getGlobal("ssl")
	if s.mustRequireTLS() {
		globalSSL = "required"
	}

	for _, found := range s.site {
		if found.name != "ssl" && found.name != "auth_allow_cleartext" {
			continue
		}
		if len(found.sections) > 0 && !loginFilter.MatchString(found.sections[len(found.sections)-1]) {
			continue
		}

		section := s.site.within(found.sections)
		ssl := cmp.Or(section.getGlobal("ssl"), globalSSL)
		if len(found.sections) == 0 {
			ssl = globalSSL
		}
		allowsCleartext := cmp.Or(section.getGlobal("auth_allow_cleartext"), s.site.getGlobal("auth_allow_cleartext")) == "yes"
		if ssl != "required" && !allowsCleartext {
			paths = append(paths, found.path())
		}
	}
	return paths
}

// loginFilter matches the sections that can apply to a mail client's login.
var loginFilter = regexp.MustCompile(`^(remote |local |local_name |protocol (imap|pop3|sieve)$)`)

// mustRequireTLS reports whether we have to change "ssl = yes" to "required" to
// keep cleartext logins forbidden. Dovecot 2.4 would otherwise treat every
// proxied connection as secure.
func (s *Setup) mustRequireTLS() bool {
	return s.Version == "2.4" && s.site.getFor("" /* protocol */, "ssl") == "yes" && s.site.getFor("", "auth_allow_cleartext") != "yes"
}

// CheckCleartextLogins returns an error if moving Dovecot behind HAProxy would
// lock out clients that the site allows to log in without TLS. An explicit "ssl
// = yes" preserves such an exception. We leave that to the admin, since adding
// it for a network could override a stricter section and expose passwords.
func (s *Setup) CheckCleartextLogins() error {
	// If our file already requires TLS, nothing would change, so don't block a
	// repair, or "host replace" on the surviving server.
	if !s.mustRequireTLS() || s.current.getGlobal("ssl") == "required" {
		return nil
	}

	var exceptions []string
	for _, found := range s.site {
		if slices.Contains(found.sections, "protocol lmtp") { // trusts its clients for XCLIENT, not for logins
			continue
		}
		allowsCleartext := found.name == "auth_allow_cleartext" && found.value == "yes"
		trustsOtherHosts := found.name == "login_trusted_networks" && found.value != "" && !onlyLoopback.MatchString(found.value)
		// The list can also be a section, in which each network is a setting.
		isInTrustedSection := slices.Contains(found.sections, "login_trusted_networks ")
		listsOtherHost := isInTrustedSection && found.value == "yes" && !onlyLoopback.MatchString(found.name)
		if allowsCleartext || trustsOtherHosts || listsOtherHost {
			exceptions = append(exceptions, found.path())
		}
	}
	if len(exceptions) == 0 {
		return nil
	}
	return fmt.Errorf("logins without TLS that are allowed by %s would fail, because Dovecot 2.4 needs ssl = required behind HAProxy; "+
		`set that yourself, and keep your exceptions as shown under "Logins without TLS on Dovecot 2.4" in docs/pair/clients.md`,
		strings.Join(exceptions, " and "))
}
