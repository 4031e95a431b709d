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

// A server that becomes active assigns IMAP UIDs from a new block, so that it
// can't reuse any that the other server assigned. In activation n, the driver
// starts at block 2n and its peer at 2n+1. The driver normally tells both
// servers in advance which block to use next.
//
// This file runs on the follower (no relation to a Raft follower). If the
// follower misses an activation and comes back while the driver is down, it
// could become active with an old block. To prevent that, it also polls the
// cluster member on its own host for the activation number. The driver tells it
// which database copy to ask about in a Greeting RPC, which is saved in
// peerFile. That can arrive at any time, so each poll rereads the file.

// CopyID identifies a database copy in the cluster.
type CopyID struct {
	Database string `json:"Database"`
	Copy     string `json:"Copy"`
}

// FollowActivations keeps this server's UID block up to date until ctx is done.
// member is a client for the cluster member on this host. FollowActivations has
// no effect on the driver, or on a host that isn't running a member.
func FollowActivations(ctx context.Context, server doveadm.Server, member *api.Client, logger hclog.Logger) {
	const retryDelay = 5 * time.Second

	layout, err := dovecot.ReadLayout(ctx, server)
	// Keep trying. If we can't read the configuration, Dovecot can't start either.
	for err != nil && await.Sleep(ctx, retryDelay) {
		layout, err = dovecot.ReadLayout(ctx, server)
	}

	// applied is the block that we last gave the server, or zero if the last
	// query failed. Forgetting it makes us set the block again once the cluster
	// is back, because the driver sets it too, and may have replaced it with an
	// older, lower one while cut off from the cluster.
	var applied uint64
	for await.Sleep(ctx, rolesInterval) {
		block := queryFollowerBlock(ctx, member, statedir.Load[knownPeer](stateDirFor(layout), peerFile))
		if block == 0 || block == applied {
			applied = block
			continue
		}

		// Have mailraft's Dovecot hook on this server record the block, unless
		// it already has a higher one.
		if err := mailbox.Server(layout.Server().Execute).AdvanceRole(ctx, block); err != nil {
			logger.Warn("cannot update this server's UID range, will retry", "error", err)
			await.Sleep(ctx, retryDelay)
			continue
		}
		applied = block
	}
}

// queryFollowerBlock returns the lowest UID block that this server may use,
// either now if it's active, or when it becomes active. driver is our record of
// the other server, and driver.Follower identifies this server's own copy.
//
// The result is zero if the other server isn't the driver, or if our member is
// unreachable or has no quorum.
func queryFollowerBlock(ctx context.Context, member *api.Client, driver knownPeer) uint64 {
	if !driver.IsDriver || driver.Follower.Database == "" {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	var roles api.Roles
	if member.Get(ctx, "/v1/databases/"+url.PathEscape(driver.Follower.Database)+"/roles", nil, &roles) != nil {
		return 0
	}
	// A passive or paused server will need its block in the next activation at
	// the earliest. Sides are named from the driver's point of view, so this
	// server is always peer.
	if roles.Active != driver.Follower.Copy || roles.IsPaused {
		roles.Activation++
	}
	return replication.FirstBlock(roles.Activation, peer)
}
