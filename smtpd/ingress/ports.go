package ingress

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/users"

	"github.com/hashicorp/go-hclog"
)

// Ports opens a server's SMTP ports and reports any that aren't working. A port
// is never opened without the protection its configuration requires, such as a
// certificate. Problems like a missing file or an address in use aren't fatal:
// the port stays closed and the next Check tries again.
//
// Set the exported fields and call Add first. After that, the other methods are
// safe for concurrent use.
type Ports struct {
	Certificates *Certificates
	Users        smtpd.Users
	Filters      []*milter.Filter
	Serve        func(net.Listener, smtpd.Listener) // starts serving a newly opened port; must not block

	mu               sync.Mutex
	list             []*port
	dovecotDownSince time.Time // zero if its auth service responded to the last Check
}

// maxDovecotRestart is how long Dovecot's auth service can be down before we
// report it. At boot, Dovecot may start after us.
const maxDovecotRestart = 30 * time.Second

// port is a configured listener and its runtime state.
type port struct {
	*Listener
	clients *relayClients // who may relay with a TLS certificate; nil unless RelayClients is set
	socket  net.Listener  // nil while the port is closed
	isOpen  atomic.Bool   // like socket != nil, but doesn't need Ports.mu
	problem string        // found by the last Check; empty if none
}

// Add registers the listeners in c. They aren't opened until Check is called.
func (p *Ports) Add(c *Config) {
	for i := range c.listeners {
		l := &port{Listener: &c.listeners[i]}
		if len(l.RelayClients) > 0 {
			l.clients = newRelayClients(l.ClientCA, l.RelayClients, p.Certificates.Log)
		}
		p.list = append(p.list, l)
	}
}

// Check tries to open any closed ports, and rechecks every port's files and
// Dovecot's auth service. It returns the problems that it finds. Call it
// periodically.
func (p *Ports) Check() []mail.MemberProblem {
	problems := p.checkPorts()

	// Don't hold p.mu here, because Dovecot may hang.
	offersAuth := slices.ContainsFunc(p.list, func(l *port) bool { return l.auth != smtpd.AuthOff })
	if !offersAuth {
		return problems
	}
	switch u := p.Users.(type) {
	case *users.File:
		key, noun := describeUsers(u)
		skipped := u.Skipped()
		for _, name := range slices.Sorted(maps.Keys(skipped)) {
			problems = append(problems, mail.Problemf("invalid-user", name, "%s: %s", key, skipped[name]))
		}
		if u.IsEmpty() {
			problems = append(problems, mail.Problemf("no-users", "",
				"%s: nobody can log in because the %s is empty; restore it, or add a user", key, noun))
		}
	case users.Dovecot:
		if err := u.Check(); p.recordDovecotCheck(err) >= maxDovecotRestart {
			problems = append(problems, mail.Problemf("dovecot-auth", "",
				"smtp.auth.dovecot: users cannot log in: %v; start Dovecot, and check the socket's path and permissions", err))
		}
	}
	return problems
}

// recordDovecotCheck notes the result of a check, and returns how long the checks
// have been failing.
func (p *Ports) recordDovecotCheck(err error) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.dovecotDownSince = time.Time{}
		return 0
	}
	if p.dovecotDownSince.IsZero() {
		p.dovecotDownSince = time.Now()
	}
	return time.Since(p.dovecotDownSince)
}

func (p *Ports) checkPorts() (problems []mail.MemberProblem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		var kind string
		kind, l.problem = p.checkPort(l)
		if l.problem != "" {
			problems = append(problems, mail.MemberProblem{Kind: kind, Subject: l.Listen, Text: l.problem})
		}
		if l.clients != nil && l.clients.hasExpiredCA() {
			problems = append(problems, mail.Problemf("expired-client-ca", l.Listen,
				"SMTP listener %s is not letting its relay-clients relay: client-ca %s has expired; replace it", l.Listen, l.ClientCA))
		}
	}
	return problems
}

// checkPort tries to open l if it's closed, and returns the kind and text of
// its problem, if it has one. If an open port's files become unusable, it keeps
// running with the versions it loaded earlier.
func (p *Ports) checkPort(l *port) (kind, text string) {
	cfg, err := p.prepare(l)
	mayOpen := err == nil || l.worksWithoutTLS()
	if l.socket == nil && mayOpen {
		socket, listenErr := net.Listen("tcp", l.Listen)
		if listenErr != nil {
			return "listener-closed", fmt.Sprintf("SMTP listener %s is closed: %v", l.Listen, listenErr)
		}
		l.socket = socket
		l.isOpen.Store(true)
		p.Serve(socket, cfg)
	}

	switch {
	case err == nil:
		return "", ""
	// From here on, one of the port's files is unusable. The message says what
	// effect that has, now or after a restart.
	case l.socket == nil:
		return "listener-closed", fmt.Sprintf("SMTP listener %s is closed: %v", l.Listen, err)
	case !l.worksWithoutTLS():
		return "listener-files", fmt.Sprintf("SMTP listener %s will not open after a restart: %v", l.Listen, err)
	case cfg.Certificate() == nil:
		return "listener-without-tls", fmt.Sprintf("SMTP listener %s is not offering TLS: %v", l.Listen, err)
	}
	return "listener-files", fmt.Sprintf("SMTP listener %s will not offer TLS after a restart: %v", l.Listen, err)
}

// worksWithoutTLS reports whether the listener can be opened even if its
// certificate is unusable. That requires TLS to be optional. The listener also
// mustn't offer AUTH or accept client certificates for relaying, because
// clients that rely on either would get permanent errors without TLS. Such a
// listener needs no users file or client CA, so any error from prepare is about
// its certificate.
func (l *Listener) worksWithoutTLS() bool {
	return l.tls == smtpd.TLSMay && l.auth == smtpd.AuthOff && len(l.RelayClients) == 0
}

// prepare builds the smtpd.Listener for a port, and checks the files it depends
// on: the certificate and key, client CA and users file. If one is unusable, it
// returns the error, but the Listener is still complete and picks up the file
// once it's fixed.
func (p *Ports) prepare(l *port) (smtpd.Listener, error) {
	cfg := smtpd.Listener{
		Role:          l.role,
		TLS:           l.tls,
		RelayNetworks: l.relay,
		Lenient:       l.LenientRelayNetworks,
		ProxyFrom:     l.proxyFrom,
		Auth:          l.auth,
		// Config.Complete has set SenderLoginCheck, so it isn't nil.
		SenderCheck:   *l.SenderLoginCheck,
		RewriteSender: l.RewriteSender,
		Milters:       l.selectFilters(p.Filters),
	}
	// AUTH and client certificates both require TLS, so without it there are no
	// files to check.
	if l.tls == smtpd.TLSOff {
		return cfg, nil
	}

	cert, err := p.Certificates.open(l.TLSCert, l.TLSKey, l.clients != nil /* requestClientCert */)
	// cert is non-nil even after an error.
	cfg.Certificate = cert.currentConfig
	if l.clients != nil {
		cfg.RelayClient = l.clients.identify
		if err == nil {
			_, err = l.clients.refresh()
		}
	}

	if err == nil && l.auth != smtpd.AuthOff {
		err = checkUsers(p.Users)
	}
	return cfg, err
}

// Closed returns the number of closed ports, and the reason that the last of
// them couldn't be opened. The reason is empty if all ports are open.
func (p *Ports) Closed() (reason string, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		if l.socket == nil {
			reason = l.problem
			n++
		}
	}
	return reason, n
}

// Outage says why clients of the given TCP port should be sent to another server,
// or returns "" if they shouldn't. If no listener has that port, it only reports
// mail filters, and only if they affect every listener.
//
// The result contains no addresses or file names. Outage doesn't wait for Check.
func (p *Ports) Outage(tcpPort string) (reason string) {
	matching := slices.DeleteFunc(slices.Clone(p.list), func(l *port) bool { return !strings.HasSuffix(l.Listen, ":"+tcpPort) })
	listeners := matching
	if len(matching) == 0 {
		listeners = p.list
	}

	for _, l := range listeners {
		filters := l.selectFilters(p.Filters)
		switch i := slices.IndexFunc(filters, (*milter.Filter).DefersAllMail); {
		case i >= 0:
			reason = "mail filter " + filters[i].Name() + " is not responding"
		case len(matching) > 0 && !l.isOpen.Load():
			reason = "port " + tcpPort + " is closed"
		case len(matching) > 0 && l.auth == smtpd.AuthRequired && isDovecotStopped(p.Users):
			reason = "Dovecot is not accepting connections, so users cannot log in"
		default:
			return ""
		}
	}
	return reason
}

// Addrs returns each port's address, in configuration order. It's the bound
// address for an open port, and the configured address otherwise.
func (p *Ports) Addrs() (list []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.list {
		addr := l.Listen
		if l.socket != nil {
			addr = l.socket.Addr().String()
		}
		list = append(list, addr)
	}
	return list
}

// Check verifies that the certificates, client CAs and users file that c refers
// to are present and valid, and that the Dovecot socket path is plausible. It
// doesn't open any ports.
func (c *Config) Check() error {
	log := hclog.NewNullLogger()
	p := &Ports{Certificates: &Certificates{Log: log}, Users: c.OpenUsers(log)}
	p.Add(c)
	for _, l := range p.list {
		if _, err := p.prepare(l); err != nil {
			return fmt.Errorf("smtp listener %s: %w", l.Listen, err)
		}
	}
	return cmp.Or(checkUsers(p.Users), c.Auth.checkSocket())
}
