package leader

import (
	"context"
	"slices"

	"mailraft/cluster"
	"mailraft/fsm/command"
)

// useNewFormat completes an upgrade that is done one member at a time. Every member must be able to
// apply every log entry, so a newer format of entries is enabled only when every member has
// reported recently that it knows the format. That includes members that are down, because they
// may return with the old version.
func (d *Duties) useNewFormat(ctx context.Context, term uint64) error {
	now := d.node.Boot()
	beats := d.node.Heartbeats()
	format := d.node.Format()
	for _, m := range d.members() {
		if m.Retired != 0 {
			continue
		}
		i := slices.IndexFunc(beats, func(beat cluster.Heartbeat) bool { return beat.Member == m.ID })
		if i < 0 || now-beats[i].At > cluster.LeaseMax { // no recent heartbeat, so the member's version is unknown
			return nil
		}
		format = min(format, beats[i].Format)
	}
	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	if notFounded := b.Boundary == ""; notFounded || b.Uses(format) {
		return nil
	}
	a, err := d.propose(ctx, term, command.KindUseFormat, command.UseFormat{Format: format})
	if err == nil && a.Refused == nil {
		d.log.Info("all members know a newer format of log entries, it is used from now on", "format", format)
	}
	return err
}
