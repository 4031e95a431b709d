package queue

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Once the primary server is done with a message, it leaves a discard status in
// the replicated state to tell the shadow server that it no longer has to
// deliver it. This file implements the shadow server's side, which acknowledges
// those statuses. That doesn't delete a message: the shadow server keeps it in
// its Safety Net, in case it has to be delivered again.

// runShadowHeartbeat acknowledges discard statuses until the member stops, at
// the interval set by the shadow-heartbeat-frequency parameter (Exchange's name
// for it). The interval can be as long as a day, so it rereads the parameter
// every second to pick up changes promptly.
func (q *Queue) runShadowHeartbeat() {
	last := time.Now()
	for await.Sleep(q.ctx, time.Second) {
		if time.Since(last) >= q.State.Settings().Params.ShadowHeartbeatFrequency {
			q.acknowledgeDiscards()
			last = time.Now()
		}
	}
}

// acknowledgeDiscards acknowledges all pending discard statuses for which this
// member is the shadow server. If a proposal fails, it leaves the rest for the
// next call.
func (q *Queue) acknowledgeDiscards() {
	const maxIDs = 100 // per command; keep it small, since applying it holds up new mail
	for {
		start := time.Now()
		v := q.State.View()
		var ids []mail.ID
		for id := range v.PendingDiscards(q.Self) {
			ids = append(ids, id)
			if len(ids) == maxIDs {
				break
			}
		}
		v.Close()
		if len(ids) == 0 {
			return
		}

		discard := command.Discard{Member: q.Self, IDs: ids}
		result, err := q.Proposer.ProposeAndApply(q.ctx, command.KindDiscard, discard)
		if err != nil {
			q.Logger.Debug("cannot acknowledge discards, will retry", "messages", len(ids), "error", err)
			return
		}

		// result.More means that the command reached its work limit before the
		// end of ids. Before continuing, sleep for as long as it took, to avoid
		// starving new mail.
		hasMore := result.More || len(ids) == maxIDs
		if !hasMore || !await.Sleep(q.ctx, time.Since(start)) {
			return
		}
	}
}
