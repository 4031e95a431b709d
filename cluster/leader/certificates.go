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
	lapseGrace        = 30 * 24 * time.Hour // how long to keep a client after its certificate expires
)

// removeLapsedClients removes clients of the admin API (called peers in the
// state) whose certificates expired long ago, freeing their names so that they
// can enroll again. It scans at most once per lapseScanInterval.
func (d *duties) removeLapsedClients(ctx context.Context) error {
	boot := d.node.SinceBoot()
	now, isLeader := d.node.ClusterTime()
	scannedRecently := d.lastLapseScan != 0 && boot-d.lastLapseScan < lapseScanInterval
	if !isLeader || scannedRecently {
		return nil
	}

	v := d.state.View()
	peers := slices.Collect(v.Peers())
	v.Close()

	for _, peer := range peers {
		if !hasLapsed(peer, now) {
			continue
		}
		removal := command.PeerChange{Op: ops.Remove, Name: peer.Name}
		if _, err := d.propose(ctx, command.KindPeer, removal); err != nil {
			return err
		}
		d.log.Info("removed client with a long-expired certificate", "name", peer.Name, "role", peer.Role)
	}

	d.lastLapseScan = boot
	return nil
}

// hasLapsed reports whether the peer's latest certificate expired more than
// lapseGrace ago. A certificate is valid for pki.ClientLifetime from when the
// peer joined or last renewed it.
func hasLapsed(peer tables.Peer, now mail.Time) bool {
	return now.Sub(max(peer.Joined, peer.Renewed)) > pki.ClientLifetime+lapseGrace
}
