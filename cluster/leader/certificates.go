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

// removeLapsed removes front ends and API clients whose certificates expired long ago. The leader
// switches to a new certificate authority only when all front ends trust it, so a front end that
// is gone for good would block that for ever. A removed peer can join again under the same name.
func (d *Duties) removeLapsed(ctx context.Context, term uint64) error {
	boot := d.node.Boot()
	now, ok := d.node.Time()
	scannedRecently := d.lastLapseScan != 0 && boot-d.lastLapseScan < lapseScanInterval
	if !ok || scannedRecently {
		return nil
	}
	v := d.state.View()
	peers := slices.Collect(v.Peers())
	v.Close()
	for _, peer := range peers {
		if !hasLapsed(peer, now) {
			continue
		}
		removal := command.FrontendChange{Op: ops.Remove, Name: peer.Name}
		if _, err := d.propose(ctx, term, command.KindFrontend, removal); err != nil {
			return err
		}
		d.log.Info("removed a client, because its certificate ended long ago", "name", peer.Name, "role", peer.Role)
	}
	d.lastLapseScan = boot
	return nil
}

// hasLapsed reports whether the last certificate of a peer expired more than lapseGrace ago.
func hasLapsed(peer tables.Peer, now mail.Time) bool {
	life := pki.CertLife
	if peer.IsClient() {
		life = pki.ClientLife
	}
	return now.Sub(max(peer.Joined, peer.Renewed)) > life+lapseGrace
}
