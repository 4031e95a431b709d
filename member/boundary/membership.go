package boundary

import (
	"context"
	"errors"
	"fmt"

	"mailraft/cluster/port"
	"mailraft/internal/phrase"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

// Scripts run "boundary init" or "boundary join" every time a host starts. This
// file has the checks that tell such a harmless repeat from a mistake that
// would leave the hosts in different clusters.

// FindIdentity returns the identity in the data directory dir, or nil if the
// directory doesn't belong to a member.
func FindIdentity(dir string) (*datadir.Identity, error) {
	id, err := datadir.ReadIdentity(dir)
	if errors.Is(err, datadir.ErrNoIdentity) {
		return nil, nil
	}
	return id, err
}

// CheckNoCluster returns an error if a member responds at one of the addresses
// in c.Cluster.Peers. A host that has lost its data must rejoin that cluster
// rather than create another.
func CheckNoCluster(ctx context.Context, c config.Config) error {
	for _, addr := range c.Cluster.Peers {
		if peer, err := port.Identify(ctx, addr); err == nil {
			return fmt.Errorf("cannot create a cluster: %s, which is listed in cluster.peers, is a member of running cluster %s. "+
				"If this host's disk isn't mounted, mount it. If its data is lost, run \"%s\" on %s "+
				"(without --replace if this host is new), then run this here:\n\n  %s",
				addr, peer.Boundary, phrase.ShellCommand("mailraft boundary token --replace", c.Name), peer.Name,
				phrase.ShellCommand("mailraft boundary join", addr))
		}
	}
	return ctx.Err()
}

// IdentifyCluster returns the ID of the cluster that the members at addrs
// belong to, or "" if none of them responds. If they disagree, self's cluster
// takes precedence. A response from self doesn't count.
func IdentifyCluster(ctx context.Context, self *datadir.Identity, addrs []string) (clusterID string) {
	for _, addr := range addrs {
		if peer, err := port.Identify(ctx, addr); err == nil && peer.Member != self.ID {
			clusterID = peer.Boundary
		}
		if clusterID == self.Boundary {
			break
		}
	}
	return clusterID
}
