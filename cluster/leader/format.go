package leader

import (
	"context"
	"slices"

	"mailraft/cluster"
	"mailraft/fsm/command"
)

// useNewFormat enables a newer format of log entries as soon as every member has
// reported recently that it knows the format. It waits for members that are down,
// because they may return with the old version.
func (d *Duties) useNewFormat(ctx context.Context, term uint64) error {
	now, reports := d.node.Boot(), d.node.Heartbeats()
	format := d.node.Format()
	for _, m := range d.members() {
		if m.Retired != 0 {
			continue
		}
		i := slices.IndexFunc(reports, func(r cluster.Heartbeat) bool { return r.Member == m.ID })
		if i < 0 || now-reports[i].At > cluster.LeaseMax {
			return nil
		}
		format = min(format, reports[i].Format)
	}
	v := d.state.View()
	b, _ := v.Boundary()
	v.Close()
	if b.Boundary == "" || b.Uses(format) {
		return nil
	}
	a, err := d.propose(ctx, term, command.KindUseFormat, command.UseFormat{Format: format})
	if err == nil && a.Refused == nil {
		d.log.Info("all members know a newer format of log entries, it is used from now on", "format", format)
	}
	return err
}
