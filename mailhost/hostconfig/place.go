package hostconfig

import (
	"context"
	"net"
	"net/url"
	"slices"

	"mailraft/admin/api"
	"mailraft/mailhost/drift"
)

// Place is the place of this host in the boundary.
type Place struct {
	Database   api.Database
	Servers    Servers
	HasOwnCopy bool
}

// FindPlace returns the first database with a copy on the host of a member, or else the last one, with its copies on the hosts
// of members.
func FindPlace(ctx context.Context, status api.Status, member string) (p Place) {
	for _, db := range status.Databases {
		p = Place{Database: db}
		for _, c := range db.Copies {
			u, err := url.Parse(c.Addr)
			if err != nil {
				continue // the path of a Maildir
			}

			addrs, _ := net.DefaultResolver.LookupHost(ctx, u.Hostname()) // without an address, the copy is on no member's host
			for _, m := range status.Members {
				switch addr, _, _ := net.SplitHostPort(m.Address); {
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

// DescribePeer returns the other server for a comparison. The place must have two servers.
func (p Place) DescribePeer() drift.Peer {
	own, other := p.Servers.Self(), p.Servers.Peer()
	return drift.Peer{Addr: other.Addr, IsFirst: other.Copy < own.Copy}
}
