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

// This file checks the IMAP, POP3 and ManageSieve ports. Mail clients can
// connect to HAProxy on either server, and should always be routed to the
// active Dovecot. Both Dovecots send the same greeting, so we query HAProxy to
// find out where a probe went. If a probe fails, we connect to the active
// Dovecot directly to work out which program is at fault.

const (
	passiveIntervals = 10 // intervals between probes of the passive Dovecot, which has no users
	// activeDetectIntervals is the number of intervals that we allow the active
	// server to detect a dead port on its own Dovecot.
	activeDetectIntervals = 3
	statsTimeout          = 3 * time.Second
)

var (
	errNoProxy      = errors.New("a program other than mailraft's HAProxy is listening")
	sessionIdentity = regexp.MustCompile(`(?m)^(0x[0-9a-f]+): .*\bsrc=(\S+):(\d+) `)
	sessionServer   = regexp.MustCompile(`(?m)^\s+server=.* addr=(\S+):\d+`)
)

// misroutedError means that our HAProxy is running, but the greeting didn't
// come through it from the active Dovecot.
type misroutedError struct{ error }

// portCheck holds the state for checkProxy and checkPassiveDovecot.
type portCheck struct {
	*Watchdog
	settings *settingsCheck

	failingSince    time.Time // when the peer's active Dovecot stopped greeting us, or zero
	passivePassedAt time.Time
}

// checkProxy probes the mail client ports through the local HAProxy.
func (c *portCheck) checkProxy(ctx context.Context, t runInfo) []api.Finding {
	all := c.settings.listPorts(ctx)
	var ports []dovecot.UserPort
	for _, service := range []string{"imap-login", "pop3-login", "managesieve-login"} {
		// Dovecot logs every probe, so alternate between each service's ports.
		servicePorts := slices.DeleteFunc(slices.Clone(all), func(p dovecot.UserPort) bool { return p.Service != service })
		ports = append(ports, alternatePorts(servicePorts, t)...)
	}

	site, _ := c.locate(ctx) // if this fails, we can still detect a dead HAProxy
	faults := slices.Concat(runAll(ports, func(p dovecot.UserPort) []portFault { return c.probeThroughProxy(ctx, site, p) })...)
	if len(faults) == 0 {
		c.failingSince = time.Time{}
		return nil
	}

	// If the active server changed while we were probing, the probes could have
	// reached either one. Only a dead HAProxy is conclusive.
	if after, _ := c.locate(ctx); after.ActiveAddr != site.ActiveAddr {
		faults = slices.DeleteFunc(faults, func(f portFault) bool { return f.kind != api.FindingProxyDown })
	}
	if !site.isActive() {
		faults = c.leaveToActive(site, faults)
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

// probeThroughProxy probes one port through HAProxy, and attributes any failure
// to either HAProxy or Dovecot.
func (c *portCheck) probeThroughProxy(ctx context.Context, site Site, port dovecot.UserPort) []portFault {
	p := probe{dialect: dovecotDialects[port.Service], host: chooseAddress(port.Addresses), port: port.Port, hasTLS: port.HasTLS}
	p.inspect = func(source netip.AddrPort) error { return c.checkSession(ctx, source, site.ActiveAddr) }
	o := p.run(ctx)

	blame := func(kind api.FindingKind, text string) []portFault {
		return []portFault{{kind: kind, port: port.Port, text: text}}
	}
	switch {
	case o.err == nil && site.isActive():
		return o.certificateFaults(time.Now())
	case o.err == nil:
		return nil // the other server checks its own certificate
	case errors.As(o.err, new(misroutedError)):
		return blame(api.FindingProxyMisleads, o.err.Error())
	case !o.isConnected, errors.Is(o.err, errNoProxy):
		return blame(api.FindingProxyDown, describe(o.err))
	}

	// The port is open, but we didn't get a greeting. Find out whether HAProxy
	// or Dovecot is responsible.
	if _, err := QueryProxy(ctx, c.ProxySocket, "show info"); err != nil {
		return blame(api.FindingProxyDown, describe(o.err))
	}
	if site.ActiveAddr == "" {
		return nil
	}

	direct := probeDirectly(ctx, site.ActiveAddr, port)
	isUnreachable := !direct.isConnected && !errors.Is(direct.err, syscall.ECONNREFUSED)
	switch {
	case direct.err == nil:
		return blame(api.FindingProxyMisleads, describe(o.err)+", although the active Dovecot responds at "+site.ActiveAddr)
	case isUnreachable && !site.isActive():
		return blame(api.FindingProxyMisleads, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, describe(direct.err)))
	}
	return []portFault{{kind: api.FindingDovecotPort, port: port.Moved(), text: describe(direct.err)}}
}

// leaveToActive filters out faults in the active server's Dovecot, which that
// server should report itself. It's only called when this server isn't active.
// If the active server doesn't report them in time, the problem must be between
// the servers, such as a firewall, and they're returned as routing faults.
func (c *portCheck) leaveToActive(site Site, faults []portFault) (kept []portFault) {
	// Track how long the failure has lasted. The timer restarts while the
	// active server is reporting a problem, and is cleared if this run has no
	// such failure.
	since := c.failingSince
	c.failingSince = time.Time{}
	if since.IsZero() || site.IsActiveFaulty {
		since = time.Now()
	}

	for _, f := range faults {
		if f.kind != api.FindingDovecotPort {
			kept = append(kept, f)
			continue
		}

		c.failingSince = since
		timeToReport := activeDetectIntervals*c.Interval + 2*c.retryDelay() + 2*reportInterval // time to detect, confirm and report it
		if time.Since(since) > timeToReport {
			f.kind, f.text = api.FindingProxyMisleads, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, f.text)
			kept = append(kept, f)
		}
	}
	return kept
}

// dropExplained filters out faults that have a known local cause. It drops all
// of them if Dovecot has lost our settings, and those on Dovecot's own ports if
// it isn't running.
func (c *portCheck) dropExplained(ctx context.Context, faults []portFault) []portFault {
	if len(faults) == 0 || c.settings.verify(ctx) != nil {
		return nil
	}
	if c.settings.isRunning(ctx) {
		return faults
	}
	return slices.DeleteFunc(faults, func(f portFault) bool { return f.kind == api.FindingDovecotPort })
}

// checkPassiveDovecot probes the local Dovecot while this server is passive, to
// make sure that it could serve users after a failover.
func (c *portCheck) checkPassiveDovecot(ctx context.Context, t runInfo) []api.Finding {
	if !t.isThorough() && time.Since(c.passivePassedAt) < passiveIntervals*c.Interval {
		return nil
	}
	site, err := c.locate(ctx)
	if err != nil || site.isActive() {
		return nil
	}

	ports := c.settings.listPorts(ctx)
	var faults []portFault
	for i, o := range runAll(ports, func(p dovecot.UserPort) probeResult { return probeDirectly(ctx, site.OwnAddr, p) }) {
		if o.err != nil {
			faults = append(faults, portFault{kind: api.FindingDovecotPort, port: o.port, text: describe(o.err)})
		}
		o.port = ports[i].Port // report the certificate under the public port, which the admin knows
		faults = append(faults, o.certificateFaults(time.Now())...)
	}

	// Only wait passiveIntervals after a clean run. After a fault, probe again
	// on the next run, even if dropExplained suppresses the finding.
	c.passivePassedAt = time.Time{}
	if len(faults) == 0 {
		c.passivePassedAt = time.Now()
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

// probeDirectly probes the Dovecot on host the way HAProxy would connect to it:
// on its relocated port, with a PROXY header.
func probeDirectly(ctx context.Context, host string, port dovecot.UserPort) probeResult {
	p := probe{dialect: dovecotDialects[port.Service], host: host, port: port.Moved(), hasTLS: port.HasTLS}
	p.sendsProxyHeader, p.isRemote = true, true
	return p.run(ctx)
}

// chooseAddress picks an address to connect to from HAProxy's listen addresses,
// using loopback for a wildcard.
func chooseAddress(addresses []string) string {
	switch {
	case len(addresses) == 0, slices.Contains(addresses, "*"), slices.Contains(addresses, net.IPv4zero.String()):
		return "127.0.0.1"
	case slices.Contains(addresses, "::"):
		return "::1"
	}
	return addresses[0]
}

// checkSession verifies that the connection from source went through our
// HAProxy to a backend server. Unless activeAddr is empty, the backend must
// have that address.
func (c *portCheck) checkSession(ctx context.Context, source netip.AddrPort, activeAddr string) error {
	sessions, err := QueryProxy(ctx, c.ProxySocket, "show sess")
	if err != nil {
		return errNoProxy
	}

	for _, m := range sessionIdentity.FindAllStringSubmatch(sessions, -1) {
		id, host, port := m[1], m[2], m[3]
		if port != fmt.Sprint(source.Port()) || !isSameAddress(host, source.Addr().String()) {
			continue
		}

		details, _ := QueryProxy(ctx, c.ProxySocket, "show sess "+id)
		server := sessionServer.FindStringSubmatch(details)
		switch {
		case server == nil:
			return misroutedError{errors.New("HAProxy reports no backend server for the connection")}
		case activeAddr != "" && !isSameAddress(server[1], activeAddr):
			return misroutedError{fmt.Errorf("routed to %s instead of %s", server[1], activeAddr)}
		}
		return nil
	}
	return misroutedError{errNoProxy}
}

func isSameAddress(a, b string) bool { return net.ParseIP(strings.Trim(a, "[]")).Equal(net.ParseIP(b)) }

// QueryProxy sends command to HAProxy's stats socket at the given path, and
// returns the response. Connecting and reading each time out after three
// seconds.
func QueryProxy(ctx context.Context, socket, command string) (string, error) {
	dialer := net.Dialer{Timeout: statsTimeout}
	conn, err := dialer.DialContext(ctx, "unix", socket)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(statsTimeout))
	fmt.Fprintln(conn, command) // a write error will surface in the read
	response, err := io.ReadAll(conn)
	return string(response), err
}
