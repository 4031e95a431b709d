package hostconfig

import (
	"context"
	"net"
	"slices"

	"mailraft/admin/api"
	"mailraft/mailhost/drift"
)

// Placement describes the mailbox database that a host belongs to, according to
// the cluster.
type Placement struct {
	Database api.Database
	// Servers lists the hosts that have a copy of Database and run a member.
	// This host comes first if it's one of them.
	Servers Servers
	// HasOwnCopy is set if this host has a copy. Only then is Servers.Self()
	// really this host.
	HasOwnCopy bool
}

// FindPlacement returns the placement for the first database that has a copy on
// the named member's host. If there is none, as on a witness, it returns the
// last database with HasOwnCopy unset, or the zero value if there are no
// databases.
//
// Copies are matched to members by IP address. A copy's host name is looked up
// in DNS, but a member's address must already be numeric.
func FindPlacement(ctx context.Context, status api.Status, member string) (p Placement) {
	members := withoutReplaced(status.Members)
	for _, db := range status.Databases {
		p = Placement{Database: db}
		for _, c := range db.Copies {
			if c.Addr.IsMaildir() {
				continue
			}

			addrs, _ := net.DefaultResolver.LookupHost(ctx, c.Addr.Hostname()) // an unresolvable copy matches no member
			for _, m := range members {
				switch addr, _, _ := net.SplitHostPort(m.Address); {
				// Skip members that aren't on this copy's host.
				case !slices.Contains(addrs, addr):
				case m.Name == member:
					p.Servers, p.HasOwnCopy = slices.Insert(p.Servers, 0, Server{Copy: c.Name, Addr: addr}), true
				default:
					p.Servers = append(p.Servers, Server{Copy: c.Name, Addr: addr})
				}
			}
		}
		if p.HasOwnCopy {
			break
		}
	}
	return p
}

// withoutReplaced returns members without the retired ones whose IP address now
// belongs to a current member. Other retired members are kept, because they
// still identify the host of a copy that hasn't been moved or removed yet.
func withoutReplaced(members []api.MemberInfo) []api.MemberInfo {
	isInUse := map[string]bool{}
	for _, m := range members {
		if addr, _, _ := net.SplitHostPort(m.Address); m.State != api.MemberRetired {
			isInUse[addr] = true
		}
	}

	return slices.DeleteFunc(slices.Clone(members), func(m api.MemberInfo) bool {
		addr, _, _ := net.SplitHostPort(m.Address)
		return m.State == api.MemberRetired && isInUse[addr]
	})
}

// DriftPeer identifies the other server for package drift. The servers must
// agree on an order to compute the same ID for a difference, so IsFirst is set
// if the other server's copy name sorts before ours. It panics if p has fewer
// than two servers.
func (p Placement) DriftPeer() drift.Peer {
	own, other := p.Servers.Self(), p.Servers.Peer()
	return drift.Peer{Addr: other.Addr, IsFirst: other.Copy < own.Copy}
}
