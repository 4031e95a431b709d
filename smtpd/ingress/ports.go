package ingress

import (
	"cmp"
	"fmt"
	"net"
	"sync"

	"mailraft/smtpd"
	"mailraft/smtpd/milter"

	"github.com/hashicorp/go-hclog"
)

// Ports opens the SMTP ports of a server, and reports those that do not work. A port opens only
// with the protection that its configuration requires, such as a certificate. A missing file or
// an address in use does not stop the server: the port stays closed, and Check tries again.
type Ports struct {
	Certificates *Certificates
	Users        smtpd.Users
	Filters      []*milter.Filter
	Serve        func(net.Listener, smtpd.Listener) // serves an open port in the background

	mu   sync.Mutex
	list []*port
}

// port is a configured listener with its present state.
type port struct {
	*Listener
	clients *relayClients // nil if certificates allow no client to relay
	open    net.Listener  // nil while the port is closed
	fault   string        // the error of the port or its files
}

// Use adds the listeners of a configuration. Check opens them.
func (p *Ports) Use(c *Config) {
	for i := range c.listeners {
		l := &port{Listener: &c.listeners[i]}
		if len(l.RelayClients) > 0 {
			l.clients = newRelayClients(l.ClientCA, l.RelayClients, p.Certificates.Log)
		}
		p.list = append(p.list, l)
	}
}

// Check opens the closed ports, and checks the files of all ports. It returns a description
// of each fault, for administrators. The owner calls it regularly.
func (p *Ports) Check() (faults []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		l.fault = p.checkPort(l)
		if l.fault != "" {
			faults = append(faults, l.fault)
		}
	}
	return faults
}

// checkPort opens a port if it is closed. It returns the port's fault, or "" if there is none.
// A port that is already open continues to use the files that it has read before.
func (p *Ports) checkPort(l *port) string {
	rules, err := p.prepare(l)
	mayOpen := err == nil || l.worksWithoutTLS()
	if l.open == nil && mayOpen {
		open, listenErr := net.Listen("tcp", l.Listen)
		if listenErr != nil {
			return fmt.Sprintf("SMTP listener %s is closed: %v", l.Listen, listenErr)
		}
		l.open = open
		p.Serve(open, rules)
	}

	switch {
	case err == nil:
		return ""
	case l.open == nil:
		return fmt.Sprintf("SMTP listener %s is closed: %v", l.Listen, err)
	case !l.worksWithoutTLS():
		return fmt.Sprintf("SMTP listener %s will not open after a restart: %v", l.Listen, err)
	case rules.Certificate() == nil:
		return fmt.Sprintf("SMTP listener %s is not offering TLS: %v", l.Listen, err)
	}
	return fmt.Sprintf("SMTP listener %s will not offer TLS after a restart: %v", l.Listen, err)
}

// worksWithoutTLS reports whether the listener may open without its certificate, which is then
// the only file that it uses. Clients that log in or relay with a certificate need TLS. Without
// it they would get permanent errors.
func (l *Listener) worksWithoutTLS() bool {
	return l.tls == smtpd.TLSMay && l.auth == smtpd.AuthOff && len(l.RelayClients) == 0
}

// prepare returns the configuration of a port for package smtpd. It returns an error if a file
// of the port cannot be used now.
func (p *Ports) prepare(l *port) (smtpd.Listener, error) {
	rules := smtpd.Listener{
		Role:          l.role,
		TLS:           l.tls,
		RelayNetworks: l.relay,
		ProxyFrom:     l.proxyFrom,
		Auth:          l.auth,
		SenderCheck:   *l.SenderLoginCheck,
		Milters:       l.selectFilters(p.Filters),
	}
	if l.tls == smtpd.TLSOff {
		return rules, nil
	}

	cert, err := p.Certificates.open(l.TLSCert, l.TLSKey, l.clients != nil)
	rules.Certificate = cert.currentConfig
	if l.clients != nil {
		rules.RelayClient = l.clients.identify
		if err == nil {
			_, err = l.clients.refresh()
		}
	}

	if err == nil && l.auth != smtpd.AuthOff {
		err = checkUsers(p.Users)
	}
	return rules, err
}

// Closed returns why a port is closed, or "" if all are open. It also returns the number of
// closed ports.
func (p *Ports) Closed() (why string, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		if l.open == nil {
			why = l.fault
			n++
		}
	}
	return why, n
}

// Addrs returns the addresses of the ports in the order of the configuration.
func (p *Ports) Addrs() (list []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		addr := l.Listen
		if l.open != nil {
			addr = l.open.Addr().String()
		}
		list = append(list, addr)
	}
	return list
}

// Check reads all files that the configuration names: certificates, the CA of clients,
// and users. It returns an error if one is missing or invalid.
func (c *Config) Check() error {
	log := hclog.NewNullLogger()
	p := &Ports{Certificates: &Certificates{Log: log}, Users: c.OpenUsers(log)}
	p.Use(c)
	for _, l := range p.list {
		if _, err := p.prepare(l); err != nil {
			return fmt.Errorf("smtp listener %s: %w", l.Listen, err)
		}
	}
	return cmp.Or(checkUsers(p.Users), c.Auth.checkSocket())
}
