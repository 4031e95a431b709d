package leader

import (
	"context"
	"slices"
	"time"

	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

const (
	lapseScanInterval = time.Hour
	lapseGrace        = 30 * 24 * time.Hour // after the end of a certificate
)

// removeLapsed removes front ends and API clients after their certificates have been
// invalid for a long time. They can join again under the same name. Without this, a
// rotation of the CA would wait for them for ever.
func (d *Duties) removeLapsed(ctx context.Context, term uint64) error {
	boot := d.node.Boot()
	now, ok := d.node.Time()
	if !ok || d.lastLapseScan != 0 && boot-d.lastLapseScan < lapseScanInterval {
		return nil
	}
	v := d.state.View()
	frontends := slices.Collect(v.Peers())
	v.Close()
	for _, f := range frontends {
		if !hasLapsed(f, now) {
			continue
		}
		if _, err := d.propose(ctx, term, command.KindFrontend, command.FrontendChange{Op: ops.Remove, Name: f.Name}); err != nil {
			return err
		}
		d.log.Info("removed a client, because its certificate ended long ago", "name", f.Name, "role", f.Role)
	}
	d.lastLapseScan = boot
	return nil
}

func hasLapsed(f tables.Peer, now mail.Time) bool {
	life := pki.CertLife
	if f.IsClient() {
		life = pki.ClientLife
	}
	return now.Sub(max(f.Joined, f.Renewed)) > life+lapseGrace
}
