package install

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hostconfig"
)

// This file lets "host connect" follow a server to a new IP address. Most
// configuration is regenerated from h.Servers on every run, so only the
// settings that are written once, during pairing, need updating here.

// acceptMove compares the servers that the cluster reports (h.Servers) with the
// saved ones. If they differ, it requires the admin's confirmation, and records
// the changes in h.newAddrs.
func (h *host) acceptMove() error {
	reported, saved := joinAddresses(h.Servers), joinAddresses(h.saved.Servers)
	if reported == saved {
		return nil
	}
	if h.confirmedAddresses() != reported {
		return fmt.Errorf("the cluster reports that the servers have moved from %s to %s; if you did not move them, "+
			"a member has been compromised; if you did, add --confirm %[2]s", saved, reported)
	}

	h.newAddrs = map[string]string{}
	for i, old := range h.saved.Servers {
		addr := h.Servers[i].Addr
		if addr == old.Addr {
			continue
		}
		if err := checkNetwork(h.Confirmations, addr); err != nil {
			return err
		}
		h.newAddrs[old.Addr] = addr
	}
	return nil
}

// applyMove updates the next-hop and replication settings after acceptMove. It
// must run before the new addresses are saved, or a rerun after an interruption
// would no longer see the move.
func (h *host) applyMove() error {
	if len(h.newAddrs) == 0 {
		return nil
	}

	// Next-hop settings, such as a TLS policy, are keyed by address.
	for old, addr := range h.newAddrs {
		from, to := h.lmtpURL(hostconfig.Server{Addr: old}), h.lmtpURL(hostconfig.Server{Addr: addr})
		if err := h.copyNextHopSettings(from, to); err != nil {
			return err
		}
	}

	if !h.isDriver || h.IsDryRun {
		return nil
	}
	settings, err := hostconfig.ReadSync(doveadm.Server{})
	if err != nil {
		return err
	}
	settings.Peer = h.withNewAddr(settings.Peer)
	for i, member := range settings.Members {
		settings.Members[i] = h.withNewAddr(member)
	}
	return hostconfig.WriteSync(doveadm.Server{}, settings)
}

// withNewAddr returns hostPort with its host replaced if that host has moved.
func (h *host) withNewAddr(hostPort string) string {
	if host, port, _ := net.SplitHostPort(hostPort); h.newAddrs[host] != "" {
		return net.JoinHostPort(h.newAddrs[host], port)
	}
	return hostPort
}

// confirmedAddresses returns the --confirm values that are IP addresses, in the
// format of joinAddresses.
func (h *host) confirmedAddresses() string {
	var addrs []string
	for _, value := range h.Confirmations {
		if _, err := netip.ParseAddr(value); err == nil {
			addrs = append(addrs, value)
		}
	}
	return strings.Join(addrs, ",")
}

// joinAddresses returns a list such as "192.0.2.11,192.0.2.12", which is also
// the --confirm value that accepts those addresses.
func joinAddresses(servers hostconfig.Servers) string {
	var addrs []string
	for _, s := range servers {
		addrs = append(addrs, s.Addr)
	}
	return strings.Join(addrs, ",")
}
