package member

import (
	"net"
	"net/http"
	"net/netip"
	"slices"

	"mailraft/admin"
	"mailraft/fsm/tables"
)

// If the link between two mailbox servers is cut, the HAProxy of the replaced server can learn of the failover only from the
// witness. A witness has no firewall of ours, so its health listener stays on loopback. This file opens a second listener, which
// serves only /active, and only to the hosts of members.

// addWitnessListener adds that listener if this member is a witness.
func (m *Member) addWitnessListener(active http.Handler) {
	addr, isNeeded := chooseWitnessAddress(m.cfg.Cluster.Listen, m.cfg.HTTP.Listen)
	if !m.id.Witness || !isNeeded {
		return
	}

	m.listeners.Add("the HAProxy health check listener", admin.PublicServer(active, m.log.Named("health")), func() (net.Listener, error) {
		l, err := net.Listen("tcp", addr.String())
		return memberListener{Listener: l, listMembers: func() []tables.Member { return m.fsm.Settings().Members }}, err
	})
}

// chooseWitnessAddress returns the IP address of the cluster port, with the port of the health listener. It returns false if the
// two HTTP listeners could collide, or if no other host could connect.
func chooseWitnessAddress(clusterListen, healthListen string) (netip.AddrPort, bool) {
	// A name or a missing host yields the zero address, which passes none of the checks.
	cluster, _ := netip.ParseAddrPort(clusterListen)
	health, _ := netip.ParseAddrPort(healthListen)

	isHealthElsewhere := health.IsValid() && !health.Addr().IsUnspecified() && health.Addr() != cluster.Addr()
	return netip.AddrPortFrom(cluster.Addr(), health.Port()), cluster.Addr().IsGlobalUnicast() && isHealthElsewhere
}

// memberListener closes the connections of strangers before it reads from them.
type memberListener struct {
	net.Listener
	listMembers func() []tables.Member
}

// Accept returns the next connection from the address of a member.
func (l memberListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		client, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		isClient := func(m tables.Member) bool {
			host, _, _ := net.SplitHostPort(m.Addr)
			return host == client && m.Retired == 0
		}
		if slices.ContainsFunc(l.listMembers(), isClient) {
			return conn, nil
		}
		conn.Close()
	}
}
