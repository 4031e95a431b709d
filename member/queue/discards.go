package queue

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Each message has a primary server, which delivers it, and a shadow server, which takes over if the primary
// fails. When the primary has finished, it leaves a discard status for the shadow server in the replicated state.
// This file is the shadow server's side: it acknowledges these statuses. The terms are those of Microsoft Exchange.

// runShadowHeartbeat acknowledges discards at the interval of the parameter
// shadow-heartbeat-frequency. It reads the parameter every second, because the interval can be a
// day, and a new value must take effect at once.
func (q *Queue) runShadowHeartbeat() {
	last := time.Now()
	for await.Sleep(q.ctx, time.Second) {
		if time.Since(last) >= q.State.Settings().Params.ShadowHeartbeatFrequency {
			q.acknowledgeDiscards()
			last = time.Now()
		}
	}
}

// acknowledgeDiscards acknowledges all discard statuses that are addressed to this
// member as shadow server: the primary server has delivered the message, so its
// shadow is no longer needed.
func (q *Queue) acknowledgeDiscards() {
	const idsMax = 100 // per command, because new mail waits while the command is applied
	for {
		began := time.Now()
		v := q.State.View()
		var ids []mail.ID
		for id := range v.Discards(q.Self) {
			ids = append(ids, id)
			if len(ids) == idsMax {
				break
			}
		}
		v.Close()
		if len(ids) == 0 {
			return
		}

		discard := command.Discard{Member: q.Self, IDs: ids}
		a, err := q.Proposer.ProposeAndApply(q.ctx, command.KindDiscard, discard)
		if err != nil {
			q.Logger.Debug("cannot acknowledge discards, will retry", "messages", len(ids), "error", err)
			return
		}

		// Pause for as long as the command took, so that new mail gets its turn.
		hasMore := a.More || len(ids) == idsMax
		if !hasMore || !await.Sleep(q.ctx, time.Since(began)) {
			return
		}
	}
}
