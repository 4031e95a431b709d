package leader

import (
	"context"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// formatDelay is the time between the last member's upgrade and the switch to
// the new log entry format. Until the switch, members can still be downgraded.
// An administrator can switch sooner.
const formatDelay = 7 * 24 * time.Hour

// useNewFormat completes a rolling upgrade by enabling a newer log entry
// format. Every member must be able to apply every entry, so all of them must
// have recently reported support for the format. That includes members that are
// down, since they could come back running the old version.
func (d *duties) useNewFormat(ctx context.Context) error {
	// Find the newest format that every member supports, starting with our own.
	now := d.node.SinceBoot()
	beats := d.node.Heartbeats()
	supported := d.node.SupportedFormat()
	for _, m := range d.members() {
		if m.IsRetired() {
			continue
		}
		beat, hasReported := beats[m.ID]
		if !hasReported || now-beat.At > cluster.MaxLease { // without a recent heartbeat, we don't know its version
			return nil
		}
		supported = min(supported, beat.Format)
	}

	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	clusterTime, isLeader := d.node.ClusterTime()
	step, isNeeded := nextFormatStep(&b, supported, clusterTime)
	if uninitialized := b.Boundary == ""; uninitialized || !isLeader || !isNeeded {
		return nil
	}

	result, err := d.propose(ctx, command.KindUseFormat, step)
	// Count is zero if the command only scheduled or canceled the switch.
	if err == nil && result.Count > 0 {
		d.log.Info("log entry format upgraded, older mailraft versions can no longer run", "format", supported)
	}
	return err
}

// nextFormatStep returns the next command in the switch to a newer format, and
// reports whether to propose it now. supported is the newest format that every
// member supports, and b.NextFormat is the format scheduled for b.NextFormatAt,
// or zero. There are three cases:
//
//   - supported, or a newer format, is already enabled. If a switch is
//     scheduled, a member must have been downgraded. We cancel the switch by
//     asking for supported again, since every UseFormat command clears the
//     schedule.
//   - supported is newer, but not scheduled yet. We schedule it by setting At.
//   - supported is scheduled. We enable it once the time has come.
func nextFormatStep(b *tables.Boundary, supported uint64, now mail.Time) (step command.UseFormat, isNeeded bool) {
	switch {
	case b.UsesFormat(supported):
		return command.UseFormat{Format: supported}, b.NextFormat != 0
	case supported != b.NextFormat:
		return command.UseFormat{Format: supported, At: now.Add(formatDelay)}, true
	}
	return command.UseFormat{Format: supported}, now >= b.NextFormatAt
}
