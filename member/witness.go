package member

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"

	"mailraft/admin"
	"mailraft/fsm/tables"
)

// HAProxy on each mailbox server finds out which server is active by polling
// the members' /active endpoints. If the two mailbox servers are cut off from
// each other and a failover occurs, the old active server can only hear about
// it from the witness.
//
// The witness's endpoint must therefore be reachable over the network. We don't
// manage a firewall on the witness, though, so its regular health listener
// remains on loopback. This file adds a second listener that serves only
// /active, and only to other members' hosts.

// addWitnessListener adds a listener for HAProxy's health checks if this member
// is a witness and has a suitable address. h is the handler for /active.
func (m *Member) addWitnessListener(h http.Handler) {
	addr, ok := chooseWitnessAddress(m.cfg.Cluster.Listen, m.cfg.HTTP.Listen)
	if !m.id.Witness || !ok {
		return
	}

	m.httpListeners.Add("the HAProxy health check listener", admin.PublicServer(h, m.log.Named("health")), func() (net.Listener, error) {
		l, err := net.Listen("tcp", addr.String())
		return memberListener{Listener: l, listMembers: func() []tables.Member { return m.fsm.Settings().Members }}, err
	})
}

// chooseWitnessAddress combines the cluster listener's IP address with the
// health listener's port. For example, 192.0.2.3:7000 and 127.0.0.1:8125 give
// 192.0.2.3:8125. It returns false if the result could collide with the health
// listener or wouldn't be reachable from other hosts.
func chooseWitnessAddress(clusterListen, healthListen string) (netip.AddrPort, bool) {
	// A hostname or empty host parses as the zero address, which fails the
	// checks below.
	cluster, _ := netip.ParseAddrPort(clusterListen)
	health, _ := netip.ParseAddrPort(healthListen)

	isHealthElsewhere := health.IsValid() && !health.Addr().IsUnspecified() && health.Addr() != cluster.Addr()
	return netip.AddrPortFrom(cluster.Addr(), health.Port()), cluster.Addr().IsGlobalUnicast() && isHealthElsewhere
}

// checkWitnessListener returns an error if this member is a witness that the
// mailbox servers' HAProxies can't poll. Only servers that send reports run
// HAProxy.
func (m *Member) checkWitnessListener() error {
	if !m.id.Witness {
		return nil
	}
	v := m.fsm.View()
	defer v.Close()

	var servers []string
	for d := range v.Databases() {
		for _, s := range v.Servers(d.Name) {
			if member := v.Settings().Member(s.Member); member != nil {
				servers = append(servers, member.Addr)
			}
		}
	}
	if err := checkWitnessReachable(m.cfg.Cluster.Listen, m.cfg.HTTP.Listen, servers); err != nil {
		return fmt.Errorf("HAProxy cannot ask this witness which server is active, so users may stay on a server that is cut off: %w", err)
	}
	return nil
}

// checkWitnessReachable returns an error unless hosts with the given cluster
// addresses can reach /active on a witness with these listeners.
func checkWitnessReachable(clusterListen, healthListen string, servers []string) error {
	// If both listeners are on loopback, the whole cluster is on this host.
	if len(servers) == 0 || !isLoopback(healthListen) || isLoopback(clusterListen) {
		return nil
	}

	const alternative = "or set http.listen to an address that the servers can reach"
	if _, ok := chooseWitnessAddress(clusterListen, healthListen); !ok {
		return errors.New("put IP addresses of this host in cluster.listen and http.listen, rather than wildcards or names, " + alternative)
	}
	for _, addr := range servers {
		if _, err := netip.ParseAddrPort(addr); err != nil {
			return fmt.Errorf("replace %s with an IP address in that server's cluster.advertise, %s", addr, alternative)
		}
	}
	return nil
}

// isLoopback reports whether addr, a host:port, is only reachable from this host.
func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// memberListener is a net.Listener that only accepts connections from members'
// IP addresses. Other connections are closed without being read.
type memberListener struct {
	net.Listener
	listMembers func() []tables.Member
}

// Accept waits for and returns the next connection from a current member's address.
func (l memberListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		client, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		matchesClient := func(m tables.Member) bool {
			host, _, _ := net.SplitHostPort(m.Addr)
			return host == client && !m.IsRetired()
		}
		if slices.ContainsFunc(l.listMembers(), matchesClient) {
			return conn, nil
		}
		conn.Close()
	}
}
