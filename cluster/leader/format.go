package leader

import (
	"context"
	"time"

	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// formatDelay is for how long an upgrade can be undone, unless an operator finishes it earlier.
const formatDelay = 7 * 24 * time.Hour

// useNewFormat completes an upgrade that is done one member at a time. Every member must be able to
// apply every log entry, so a newer format of entries is enabled only when every member has
// reported recently that it knows the format. That includes members that are down, because they
// may return with the old version.
func (d *duties) useNewFormat(ctx context.Context) error {
	// Find the newest format that all members know.
	now := d.node.Boot()
	beats := d.node.Heartbeats()
	format := d.node.Format()
	for _, m := range d.members() {
		if m.Retired != 0 {
			continue
		}
		beat, hasReported := beats[m.ID]
		if !hasReported || now-beat.At > cluster.LeaseMax { // no recent heartbeat, so the member's version is unknown
			return nil
		}
		format = min(format, beat.Format)
	}

	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	commonTime, hasTime := d.node.Time()
	step, isNeeded := nextFormatStep(&b, format, commonTime)
	if notFounded := b.Boundary == ""; notFounded || !hasTime || !isNeeded {
		return nil
	}

	a, err := d.propose(ctx, command.KindUseFormat, step)
	if err == nil && a.Count > 0 {
		d.log.Info("log entry format upgraded, older mailraft versions can no longer run", "format", format)
	}
	return err
}

// nextFormatStep returns the command that schedules, cancels or begins the use of a newer format, and whether
// it is needed now. known is the newest format that all members know.
func nextFormatStep(b *tables.Boundary, known uint64, now mail.Time) (step command.UseFormat, isNeeded bool) {
	switch {
	case b.Uses(known): // if a newer format is scheduled, a member has gone back to the old version
		return command.UseFormat{Format: known}, b.NextFormat != 0
	case known != b.NextFormat:
		return command.UseFormat{Format: known, At: now.Add(formatDelay)}, true
	}
	return command.UseFormat{Format: known}, now >= b.NextFormatAt
}
