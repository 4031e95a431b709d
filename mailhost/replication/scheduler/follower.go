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

// The driver normally announces each server's next block of UIDs. If the other
// server, the follower, misses an activation and returns while the driver is
// down, it would take over with an old block and reuse UIDs. So the follower also
// asks its own member. The driver's greeting has told it which copy it is.

// CopyID identifies a database copy in the boundary.
type CopyID struct {
	Database string `json:"Database"`
	Copy     string `json:"Copy"`
}

// FollowActivations keeps this server's block of UIDs current until ctx ends. It
// has no effect on the driver, or on a host without a member.
func FollowActivations(ctx context.Context, server doveadm.Server, member *api.Client, logger hclog.Logger) {
	const retryDelay = 5 * time.Second

	layout, err := dovecot.ReadLayout(ctx, server)
	for err != nil && await.Sleep(ctx, retryDelay) { // Dovecot can't start with this configuration either
		layout, err = dovecot.ReadLayout(ctx, server)
	}

	var applied uint64
	for await.Sleep(ctx, rolesInterval) {
		block := askFollowerBlock(ctx, member, statedir.Load[knownPeer](findStateDir(layout), peerFile))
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

// askFollowerBlock returns the follower's next block. It returns zero if this
// server isn't the follower, or its member doesn't answer with a quorum.
func askFollowerBlock(ctx context.Context, member *api.Client, other knownPeer) uint64 {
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
