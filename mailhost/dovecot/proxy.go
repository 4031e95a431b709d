package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// Mail programs must reach the active server only. So HAProxy takes over their ports on both servers, and this file moves
// Dovecot to other ones. There a PROXY header gives Dovecot the user's own address, for its limits and its rules about TLS.

// The distances from a port for mail programs to the ports that replace it.
const (
	MovedBy  = 10000 // for HAProxy
	DirectBy = 20000 // only for IMAP, and without a PROXY header; members ask one certain server there
)

// UserPort is a listener for mail programs, as the administrator has set it.
type UserPort struct {
	Service   string   `json:"Service"` // such as "imap-login"
	Name      string   `json:"Name"`    // such as "imaps"
	Port      int      `json:"Port"`
	Addresses []string `json:"Addresses"` // "*" and "::" stand for all addresses of IPv4 and IPv6
	HasTLS    bool     `json:"HasTLS"`    // TLS begins at once (RFC 8314)
}

// Moved returns the port to which HAProxy connects.
func (p UserPort) Moved() int { return p.Port + MovedBy }

// Direct returns the port for members, or 0 if the protocol is not IMAP.
func (p UserPort) Direct() int {
	if p.Service != "imap-login" {
		return 0
	}
	return p.Port + DirectBy
}

// ListUserPorts returns the listeners for IMAP, POP3 and ManageSieve that the administrator's settings open.
func (s *Setup) ListUserPorts(ctx context.Context) (ports []UserPort, err error) {
	listen, err := s.Server().ReadSetting(ctx, "listen")
	for _, p := range []struct{ protocol, service string }{{"imap", "imap-login"}, {"pop3", "pop3-login"}, {"sieve", "managesieve-login"}} {
		for _, found := range s.ownServices.find("service " + p.service + "/inet_listener*/port") {
			get := func(name string) string { return s.ownServices.get("", strings.Join(found.sections, "/")+"/"+name) }
			port := UserPort{Service: p.service, Addresses: s.listAddresses(found, listen), HasTLS: get("ssl") == "yes"}
			port.Name = strings.TrimPrefix(found.sections[1], "inet_listener ")
			port.Port, _ = strconv.Atoi(found.value) // doveconf has checked it

			lacksTLS := port.HasTLS && s.own.get("", "ssl") == "no"
			isClosed := port.Port == 0 || lacksTLS
			if isClosed || !s.own.serves(p.protocol) {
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
	return ports, err
}

// ListOwnNetworks returns the addresses and networks at which the administrator's settings open a port for LMTP or doveadm.
func (s *Setup) ListOwnNetworks(ctx context.Context, port int) (networks []string, err error) {
	listeners := s.ownServices.find("service doveadm/inet_listener*/port")
	if s.own.serves("lmtp") {
		listeners = append(listeners, s.ownServices.find("service lmtp/inet_listener*/port")...)
	}

	for _, l := range listeners {
		if l.value != strconv.Itoa(port) {
			continue
		}
		listen, err := s.Server().ReadSetting(ctx, "listen")
		if err != nil {
			return nil, err
		}

		for _, name := range s.listAddresses(l, listen) {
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

// wildcards has the networks of the names by which the administrator's listeners take all addresses of a family.
var wildcards = map[string]string{"*": anyIPv4 + "/0", anyIPv4: anyIPv4 + "/0", "::": "::/0"}

var anyIPv4 = net.IPv4zero.String()

// listAddresses returns the addresses of the administrator's listener that has a setting. listen is Dovecot's global setting.
func (s *Setup) listAddresses(ofListener setting, listen string) []string {
	service, listener := ofListener.sections[0], strings.Join(ofListener.sections, "/")
	get := func(section, name string) string { return s.ownServices.get("", section+"/"+name) }

	list := cmp.Or(get(listener, "address"), get(listener, "listen"), get(service, "listen"), listen)
	return strings.Fields(strings.NewReplacer(",", " ", "[", "", "]", "").Replace(list))
}

// localLogin is a protocol in which programs on the two servers may log in without TLS.
type localLogin struct {
	Protocol    string
	RequiresTLS bool // from other clients, by "ssl = required"
}

// addProxy moves the ports for mail programs if the options name proxies.
func (a *additions) addProxy() {
	if len(a.Proxies) == 0 {
		return
	}
	a.ProxyNetworks = strings.Join(a.Proxies, " ")

	// The moved ports listen in the address family in which the two servers reach each other. Proxies begins with the loopback
	// addresses of both families, and ends with the servers' own addresses, so its last entry shows that family.
	a.ProxyListen = "*"
	if strings.Contains(a.Proxies[len(a.Proxies)-1], ":") {
		a.ProxyListen = "::"
	}

	// Dovecot 2.3 no longer sees that webmail is on the same host, and would demand TLS from it. login_trusted_networks would
	// also allow it, but would let each local user name a false address, and pass fields to the login.
	for _, protocol := range []string{"imap", "pop3", "sieve"} {
		if a.own.serves(protocol) {
			a.LocalLogins = append(a.LocalLogins, localLogin{Protocol: protocol, RequiresTLS: a.own.get(protocol, "ssl") == "required"})
		}
	}

	// Dovecot 2.4 takes each connection from a proxy for secure, unless TLS is required.
	a.RequiresTLS = a.own.get("", "ssl") != "no" && a.own.get("", "auth_allow_cleartext") != "yes"
}
