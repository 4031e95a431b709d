// Package aging gives a new cluster the history of one that has been running for
// a while, so that failover times measured on it are realistic.
package aging

import (
	"context"
	"errors"
	"slices"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Age lets each follower lead for a moment, returns the leadership, and then
// restarts the follower with the highest member ID, which is the last to campaign.
// That leaves the others with dead connections to it. b must have no witness.
func Age(ctx context.Context, b *loopback.Boundary) error {
	leader, err := b.Leader(ctx)
	if err != nil {
		return err
	}
	followers := slices.DeleteFunc(slices.Clone(b.Members), func(m *loopback.Member) bool { return m == leader })
	for _, m := range append(followers, leader) {
		if err := makeLeader(ctx, b, m); err != nil {
			return err
		}
	}

	var last *loopback.Member
	var lastID mail.MemberID
	for _, m := range followers {
		status, err := b.Status(ctx, m)
		if err != nil {
			return err
		}
		if status.Member.ID > lastID {
			last, lastID = m, status.Member.ID
		}
	}

	last.Stop()
	if err := last.Start(); err != nil {
		return err
	}
	return b.Ready(ctx)
}

// makeLeader transfers the leadership to m. It retries, because a new leader
// must hear from m first.
func makeLeader(ctx context.Context, b *loopback.Boundary, m *loopback.Member) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		_, err := b.CLIOn(ctx, m, "boundary", "transfer-leader", m.Name)
		if !await.Sleep(ctx, 200*time.Millisecond) || err == nil {
			return errors.Join(err, ctx.Err())
		}
	}
}
