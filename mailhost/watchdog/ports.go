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

// This file checks the IMAP, POP3 and ManageSieve ports, and their TLS
// certificates. On both servers, HAProxy listens on the public ports, and
// Dovecot has been moved to other ports (143 becomes 10143). Mail clients can
// connect to either HAProxy, and should always be routed to the active Dovecot.
//
// Both Dovecots send the same greeting, so we query HAProxy to find out where a
// probe went. If a probe fails, we connect to the active Dovecot directly to
// work out which program is at fault:
//
//   - FindingProxyDown: our HAProxy isn't answering on the port.
//   - FindingProxyMisrouting: it's running, but clients don't reach the active
//     Dovecot through it.
//   - FindingDovecotPort: Dovecot itself sends no greeting.

const (
	passiveIntervals = 10 // multiples of Watchdog.Interval between probes of the passive Dovecot
	// activeDetectIntervals is how long the passive server gives the active one
	// to notice that a port on its Dovecot is dead, as a multiple of
	// Watchdog.Interval.
	activeDetectIntervals = 3
	statsTimeout          = 3 * time.Second
)

var (
	errNoProxy = errors.New("a program other than mailraft's HAProxy is listening")
	// sessionIdentity captures the session ID, client address and client port
	// from each line of HAProxy's "show sess" output:
	//
	//	0x55d1c8e4a000: proto=tcpv4 src=127.0.0.1:54321 fe=...
	sessionIdentity = regexp.MustCompile(`(?m)^(0x[0-9a-f]+): .*\bsrc=(\S+):(\d+) `)
	// sessionServer captures the backend's address from the output of "show
	// sess ID", which has an indented line such as:
	//
	//	server=a (id=1) addr=192.0.2.1:10143
	sessionServer = regexp.MustCompile(`(?m)^\s+server=.* addr=(\S+):\d+`)
)

// misroutedError means that our HAProxy answers on its stats socket, but the
// greeting didn't come through it from the active Dovecot. It's reported as
// FindingProxyMisrouting even if it holds errNoProxy. A bare errNoProxy means
// that the stats socket didn't answer either, which is FindingProxyDown.
type misroutedError struct{ error }

// portCheck holds the state for checkProxy and checkPassiveDovecot.
type portCheck struct {
	*Watchdog
	settings *settingsCheck

	failingSince time.Time // when the other server's active Dovecot stopped greeting us, or zero
	// passivePassedAt is when checkPassiveDovecot last probed the ports, or
	// zero if it found a fault.
	passivePassedAt time.Time
}

// checkProxy probes the mail client ports through the local HAProxy.
func (c *portCheck) checkProxy(ctx context.Context, info runInfo) []api.Finding {
	all := c.settings.listClientPorts(ctx)
	var ports []dovecot.UserPort
	for _, service := range []string{"imap-login", "pop3-login", "managesieve-login"} {
		// Dovecot logs every probe, so routine runs alternate between the two
		// halves of each service's ports. A thorough run probes them all.
		servicePorts := slices.DeleteFunc(slices.Clone(all), func(p dovecot.UserPort) bool { return p.Service != service })
		ports = append(ports, portsForThisRun(servicePorts, info)...)
	}

	// Ask the local member which server is active. On error, site is empty, but
	// we can still detect a dead HAProxy.
	site, _ := c.querySite(ctx)
	faults := slices.Concat(runAll(ports, func(p dovecot.UserPort) []portFault { return c.probeThroughProxy(ctx, site, p) })...)
	if len(faults) == 0 {
		c.failingSince = time.Time{}
		return nil
	}

	// If the active server changed while we were probing, the probes could have
	// reached either one. Only a dead HAProxy is conclusive.
	if after, _ := c.querySite(ctx); after.ActiveAddr != site.ActiveAddr {
		faults = slices.DeleteFunc(faults, func(f portFault) bool { return f.kind != api.FindingProxyDown })
	}
	if !site.isSelfActive() {
		faults = c.dropActiveServerFaults(site, faults)
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

// probeThroughProxy probes one port through HAProxy, and attributes any failure
// to either HAProxy or Dovecot. site.ActiveAddr is empty if we don't know which
// server should be serving users, as during a switchover. In that case, either
// Dovecot is acceptable, and a missing greeting isn't a fault as long as
// HAProxy is running.
func (c *portCheck) probeThroughProxy(ctx context.Context, site Site, port dovecot.UserPort) []portFault {
	p := probe{dialect: dovecotDialects[port.Service], host: chooseAddress(port.Addresses), port: port.Port, hasImplicitTLS: port.HasTLS}
	p.afterGreeting = func(source netip.AddrPort) error { return c.checkSession(ctx, source, site.ActiveAddr) }
	result := p.run(ctx)

	fault := func(kind api.FindingKind, text string) []portFault {
		return []portFault{{kind: kind, port: port.Port, text: text}}
	}
	switch {
	case result.err == nil && site.isSelfActive():
		return result.certificateFaults(time.Now())
	case result.err == nil:
		return nil // the other server checks its own certificate
	case errors.As(result.err, new(misroutedError)):
		return fault(api.FindingProxyMisrouting, result.err.Error())
	case !result.isConnected, errors.Is(result.err, errNoProxy):
		return fault(api.FindingProxyDown, describeError(result.err))
	}

	// The port is open, but we didn't get a greeting. Find out whether HAProxy
	// or Dovecot is responsible.
	if _, err := QueryProxy(ctx, c.ProxySocket, "show info"); err != nil {
		return fault(api.FindingProxyDown, describeError(result.err))
	}
	if site.ActiveAddr == "" {
		return nil
	}

	// HAProxy is running, so try bypassing it. If Dovecot responds, the fault
	// is in the route to it. The same goes if we can't reach it at all, unless
	// it's on this server, where there's no network to blame.
	direct := probeDirectly(ctx, site.ActiveAddr, port)
	isUnreachable := !direct.isConnected && !errors.Is(direct.err, syscall.ECONNREFUSED)
	switch {
	case direct.err == nil:
		return fault(api.FindingProxyMisrouting, describeError(result.err)+", although the active Dovecot responds at "+site.ActiveAddr)
	case isUnreachable && !site.isSelfActive():
		return fault(api.FindingProxyMisrouting, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, describeError(direct.err)))
	}
	return []portFault{{kind: api.FindingDovecotPort, port: port.Moved(), text: describeError(direct.err)}}
}

// dropActiveServerFaults is called when this server isn't known to be active.
// It filters out FindingDovecotPort faults, because they concern the active
// server's Dovecot, and that server should report them itself.
//
// If the active server hasn't reported a problem after enough time to do so,
// its Dovecot must be working locally. The problem is then between the servers,
// such as a firewall, so those faults are kept and changed to
// FindingProxyMisrouting.
func (c *portCheck) dropActiveServerFaults(site Site, faults []portFault) (kept []portFault) {
	// Don't count the time during which the active server is faulty.
	// c.failingSince stays cleared unless the loop finds a FindingDovecotPort
	// fault.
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
			f.kind, f.text = api.FindingProxyMisrouting, fmt.Sprintf("cannot reach %s: %s", site.ActiveAddr, f.text)
			kept = append(kept, f)
		}
	}
	return kept
}

// dropExplained filters out the FindingDovecotPort faults if another check
// reports their cause: the local Dovecot isn't running, or its configuration
// is unreadable or has lost our include or ports. The caller must have removed
// any such faults that concern the other server.
func (c *portCheck) dropExplained(ctx context.Context, faults []portFault) []portFault {
	if len(faults) == 0 {
		return nil
	}
	if err := c.settings.verify(ctx); (err == nil || isDrift(err)) && c.settings.isDovecotRunning(ctx) {
		return faults
	}
	return slices.DeleteFunc(faults, func(f portFault) bool { return f.kind == api.FindingDovecotPort })
}

// checkPassiveDovecot probes the local Dovecot while this server is passive, to
// make sure that it could serve users after a failover. After a clean probe,
// routine runs reuse that result for passiveIntervals.
func (c *portCheck) checkPassiveDovecot(ctx context.Context, info runInfo) []api.Finding {
	if !info.isThorough() && time.Since(c.passivePassedAt) < passiveIntervals*c.Interval {
		return nil
	}
	site, err := c.querySite(ctx)
	if err != nil || site.isSelfActive() {
		return nil
	}

	ports := c.settings.listClientPorts(ctx)
	var faults []portFault
	for i, result := range runAll(ports, func(p dovecot.UserPort) probeResult { return probeDirectly(ctx, site.OwnAddr, p) }) {
		if result.err != nil {
			faults = append(faults, portFault{kind: api.FindingDovecotPort, port: result.port, text: describeError(result.err)})
		}
		result.port = ports[i].Port // report the certificate under the public port, which the admin knows
		faults = append(faults, result.certificateFaults(time.Now())...)
	}

	// After a fault, probe again on the next run, even if dropExplained
	// suppresses the finding.
	c.passivePassedAt = time.Time{}
	if len(faults) == 0 {
		c.passivePassedAt = time.Now()
	}
	return summarize("Dovecot", c.dropExplained(ctx, faults))
}

// probeDirectly probes the Dovecot on host the way HAProxy would connect to it:
// on its moved port, with a PROXY protocol header. host may be either server,
// so the system chooses the source address (mayBeRemote).
func probeDirectly(ctx context.Context, host string, port dovecot.UserPort) probeResult {
	p := probe{dialect: dovecotDialects[port.Service], host: host, port: port.Moved(), hasImplicitTLS: port.HasTLS}
	p.sendsProxyHeader, p.mayBeRemote = true, true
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
	// Our HAProxy is running but has no such session, so another program must
	// have accepted the connection.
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
