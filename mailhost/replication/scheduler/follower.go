package scheduler

import (
	"context"
	"net/url"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

// The driver normally tells both servers which block of UIDs to use next. If
// the other server, the follower, misses an activation and comes back while the
// driver is down, it could become active with an old block and reuse UIDs. To
// prevent that, the follower also polls the cluster member on its own host. It
// learns which database copy it is from the driver's Greeting.

// CopyID identifies a database copy in the cluster.
type CopyID struct {
	Database string `json:"Database"`
	Copy     string `json:"Copy"`
}

// FollowActivations keeps this server's UID block up to date until ctx is done.
// It has no effect on the driver, or on a host that isn't running a member.
func FollowActivations(ctx context.Context, server doveadm.Server, member *api.Client, logger hclog.Logger) {
	const retryDelay = 5 * time.Second

	layout, err := dovecot.ReadLayout(ctx, server)
	for err != nil && await.Sleep(ctx, retryDelay) { // Dovecot can't start with this configuration either
		layout, err = dovecot.ReadLayout(ctx, server)
	}

	var applied uint64
	for await.Sleep(ctx, rolesInterval) {
		block := queryFollowerBlock(ctx, member, statedir.Load[knownPeer](stateDirFor(layout), peerFile))
		if block == 0 || block == applied {
			applied = block // a driver without a quorum may announce an old block, so reapply after an outage
			continue
		}

		if err := mailbox.Server(layout.Server().Execute).AdvanceRole(ctx, block); err != nil {
			logger.Warn("cannot update this server's UID range, will retry", "error", err)
			await.Sleep(ctx, retryDelay)
			continue
		}
		applied = block
	}
}

// queryFollowerBlock returns the follower's next UID block. It returns zero if
// this server isn't the follower, or if its member is unreachable or has no
// quorum.
func queryFollowerBlock(ctx context.Context, member *api.Client, other knownPeer) uint64 {
	if !other.IsDriver || other.Follower.Database == "" {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	var roles api.Roles
	if member.Get(ctx, "/v1/databases/"+url.PathEscape(other.Follower.Database)+"/roles", nil, &roles) != nil {
		return 0
	}
	if roles.Active != other.Follower.Copy {
		roles.Activation++
	}
	return replication.FirstBlock(roles.Activation, peer)
}
