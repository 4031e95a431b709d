package watchdog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

// Mail programs reach the active Dovecot through the HAProxy of either server. Both Dovecots greet alike, so this file asks
// HAProxy where it has led the probe. After a failure it tries the active Dovecot directly, to name the right program.

const (
	passiveIntervals = 10 // between two tries of the passive Dovecot, which no user needs now
	// activePatience is the number of intervals in which the active server finds a dead port of its Dovecot itself.
	activePatience = 3
	statsTimeout   = 3 * time.Second
)

var (
	errNoProxy      = errors.New("a program other than mailraft's HAProxy is listening")
	sessionIdentity = regexp.MustCompile(`(?m)^(0x[0-9a-f]+): .*\bsrc=(\S+):(\d+) `)
	sessionServer   = regexp.MustCompile(`(?m)^\s+server=.* addr=(\S+):\d+`)
)

// misledError means that our HAProxy runs, but that a greeting has not come through it from the active Dovecot.
type misledError struct{ error }

type portCheck struct {
	*Watchdog
	settings *settingsCheck

	refusedSince time.Time // since then, the Dovecot of the other, active server has not greeted this one
	passiveTried time.Time
}

// tryProxy tries the ports for mail programs.
func (c *portCheck) tryProxy(ctx context.Context, t turn) []api.Finding {
	all := c.settings.listPorts(ctx)
	var ports []dovecot.UserPort
	for _, service := range []string{"imap-login", "pop3-login", "managesieve-login"} {
		// takeTurns usually picks only every other port of a service, because Dovecot logs each probe.
		ofService := slices.DeleteFunc(slices.Clone(all), func(p dovecot.UserPort) bool { return p.Service != service })
		ports = append(ports, takeTurns(ofService, t)...)
	}

	site, _ := c.locate(ctx) // without it, only a dead HAProxy can be found
	faults := slices.Concat(runAll(ports, func(p dovecot.UserPort) []portFault { return c.tryThroughProxy(ctx, site, p) })...)
	if len(faults) == 0 {
		c.refusedSince = time.Time{}
		return nil
	}

	// If the users have moved meanwhile, the probes may have reached either server.
	if after, _ := c.locate(ctx); after.ActiveAddr != site.ActiveAddr {
		faults = slices.DeleteFunc(faults, func(f portFault) bool { return f.kind != api.FindingProxyDown })
	}
	if !site.isActive() {
		faults = c.leaveToActive(site, faults)
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

func (c *portCheck) tryThroughProxy(ctx context.Context, site Site, port dovecot.UserPort) []portFault {
	p := probe{dialect: dovecotDialects[port.Service], host: chooseAddress(port.Addresses), port: port.Port, hasTLS: port.HasTLS}
	p.inspect = func(source netip.AddrPort) error { return c.checkSession(ctx, source, site.ActiveAddr) }
	o := p.run(ctx)

	blame := func(kind api.FindingKind, text string) []portFault {
		return []portFault{{kind: kind, port: port.Port, text: text}}
	}
	switch {
	case o.err == nil && site.isActive():
		return o.judgeCertificate(time.Now())
	case o.err == nil:
		return nil // the certificate is that of the other server
	case errors.As(o.err, new(misledError)):
		return blame(api.FindingProxyMisleads, o.err.Error())
	case !o.isConnected, errors.Is(o.err, errNoProxy):
		return blame(api.FindingProxyDown, describe(o.err))
	}

	// The port is open, but no Dovecot has greeted.
	if _, err := AskProxy(ctx, c.ProxySocket, "show info"); err != nil {
		return blame(api.FindingProxyDown, describe(o.err))
	}
	if site.ActiveAddr == "" {
		return nil
	}

	direct := tryDirectly(ctx, site.ActiveAddr, port)
	isUnreachable := !direct.isConnected && !errors.Is(direct.err, syscall.ECONNREFUSED)
	switch {
	case direct.err == nil:
		return blame(api.FindingProxyMisleads, describe(o.err)+", although the active Dovecot responds at "+site.ActiveAddr)
	case isUnreachable && !site.isActive():
		return blame(api.FindingProxyMisleads, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, describe(direct.err)))
	}
	return []portFault{{kind: api.FindingDovecotPort, port: port.Moved(), text: describe(direct.err)}}
}

// leaveToActive removes the faults of the other server's Dovecot, because that server reports them. If it does not, the fault
// is on the way between the servers, such as a firewall.
func (c *portCheck) leaveToActive(site Site, faults []portFault) (kept []portFault) {
	// Measure how long the refusal has lasted. The clock starts again while the active server reports a fault itself, and stops if
	// this run has no such refusal.
	since := c.refusedSince
	c.refusedSince = time.Time{}
	if since.IsZero() || site.IsActiveFaulty {
		since = time.Now()
	}

	for _, f := range faults {
		if f.kind != api.FindingDovecotPort {
			kept = append(kept, f)
			continue
		}

		c.refusedSince = since
		timeToReport := activePatience*c.Every + 2*c.retryPause() + 2*reportEvery // for the active server to find and confirm it
		if time.Since(since) > timeToReport {
			f.kind, f.text = api.FindingProxyMisleads, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, f.text)
			kept = append(kept, f)
		}
	}
	return kept
}

// dropExplained removes the faults that follow from a stopped Dovecot on this host, or from its lost settings.
func (c *portCheck) dropExplained(ctx context.Context, faults []portFault) []portFault {
	if len(faults) == 0 || c.settings.findLoss(ctx) != nil {
		return nil
	}
	if c.settings.isRunning(ctx) {
		return faults
	}
	return slices.DeleteFunc(faults, func(f portFault) bool { return f.kind == api.FindingDovecotPort })
}

// tryPassiveDovecot tries the ports that users would get after a failover to this server.
func (c *portCheck) tryPassiveDovecot(ctx context.Context, t turn) []api.Finding {
	if !t.isThorough() && time.Since(c.passiveTried) < passiveIntervals*c.Every {
		return nil
	}
	site, err := c.locate(ctx)
	if err != nil || site.isActive() {
		return nil
	}

	ports := c.settings.listPorts(ctx)
	var faults []portFault
	for i, o := range runAll(ports, func(p dovecot.UserPort) outcome { return tryDirectly(ctx, site.OwnAddr, p) }) {
		if o.err != nil {
			faults = append(faults, portFault{kind: api.FindingDovecotPort, port: o.port, text: describe(o.err)})
		}
		o.port = ports[i].Port // the administrator knows the certificate by this port
		faults = append(faults, o.judgeCertificate(time.Now())...)
	}

	// After a fault that another finding explains, the next try must not wait long either.
	c.passiveTried = time.Time{}
	if len(faults) == 0 {
		c.passiveTried = time.Now()
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

// tryDirectly connects to a Dovecot as HAProxy does.
func tryDirectly(ctx context.Context, host string, port dovecot.UserPort) outcome {
	p := probe{dialect: dovecotDialects[port.Service], host: host, port: port.Moved(), hasTLS: port.HasTLS}
	p.sendsHeader, p.isRemote = true, true
	return p.run(ctx)
}

// chooseAddress returns an address at which HAProxy listens.
func chooseAddress(addresses []string) string {
	switch {
	case len(addresses) == 0, slices.Contains(addresses, "*"), slices.Contains(addresses, net.IPv4zero.String()):
		return "127.0.0.1"
	case slices.Contains(addresses, "::"):
		return "::1"
	}
	return addresses[0]
}

// checkSession returns an error unless our HAProxy has led the connection from source to a server. If activeAddr is not
// empty, that server must have this address.
func (c *portCheck) checkSession(ctx context.Context, source netip.AddrPort, activeAddr string) error {
	sessions, err := AskProxy(ctx, c.ProxySocket, "show sess")
	if err != nil {
		return errNoProxy
	}

	for _, m := range sessionIdentity.FindAllStringSubmatch(sessions, -1) {
		id, host, port := m[1], m[2], m[3]
		if port != fmt.Sprint(source.Port()) || !isSameAddress(host, source.Addr().String()) {
			continue
		}

		details, _ := AskProxy(ctx, c.ProxySocket, "show sess "+id)
		server := sessionServer.FindStringSubmatch(details)
		switch {
		case server == nil:
			return misledError{errors.New("HAProxy reports no backend server for the connection")}
		case activeAddr != "" && !isSameAddress(server[1], activeAddr):
			return misledError{fmt.Errorf("routed to %s instead of %s", server[1], activeAddr)}
		}
		return nil
	}
	return misledError{errNoProxy}
}

func isSameAddress(a, b string) bool { return net.ParseIP(strings.Trim(a, "[]")).Equal(net.ParseIP(b)) }

// AskProxy runs a command on the stats socket of our HAProxy.
func AskProxy(ctx context.Context, socket, command string) (string, error) {
	dialer := net.Dialer{Timeout: statsTimeout}
	conn, err := dialer.DialContext(ctx, "unix", socket)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(statsTimeout))
	fmt.Fprintln(conn, command) // the read shows a failure
	answer, err := io.ReadAll(conn)
	return string(answer), err
}
