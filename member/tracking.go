package member

import (
	"maps"
	"math"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/member/report"
	"mailraft/member/tracker"
)

// openTracker opens the tracking records, and starts to write them. With these records, "mailraft track"
// can tell what became of a message long after it has left the queue.
func (m *Member) openTracker() (err error) {
	m.tracker, err = tracker.Open(tracker.Config{
		Self:    m.id.ID,
		Name:    m.id.Name,
		Caller:  m.caller,
		State:   m.fsm,
		SizeMax: m.trackingSpace,
		Shard:   m.ownShard,
		Peers:   m.trackingPeers,
		MayCopy: func() bool {
			refill := m.repair.Progress()
			return refill.Missing == 0 && !refill.Counting
		},
		Logger: m.log.Named("tracker"),
	}, m.cfg.Path(datadir.DirTracking))
	if err != nil {
		return err
	}

	m.run(m.tracker.Run)
	return nil
}

// ownShard implements tracker.Config.Shard.
func (e *Engine) ownShard() (shard tables.Shard, ok bool) {
	self := e.fsm.Settings().Member(e.id.ID)
	if self == nil {
		return shard, false
	}
	return self.Shard, !self.Witness
}

// trackingPeers returns the contacts of the other members, except for witnesses, which keep no records.
func (m *Member) trackingPeers() map[mail.MemberID]string {
	peers := m.peerContacts()
	maps.DeleteFunc(peers, func(id mail.MemberID, _ string) bool { return m.isWitness(id) })
	return peers
}

func (m *Member) closeTracker() {
	if m.tracker != nil {
		m.logCloseError("tracking records", m.tracker.Close())
	}
}

// trackingSpace returns how many bytes the records may use. It implements tracker.Config.SizeMax.
func (m *Member) trackingSpace(used int64) int64 {
	total, free := report.DiskTotal(m.cfg.Dir), m.content.Stats().Free
	if total == api.DiskUnknown || free == api.DiskUnknown {
		return math.MaxInt64
	}
	// Deleted records cannot be restored, so they shrink only shortly before mail would be rejected.
	needed := m.cfg.Disk.MinBytes + m.cfg.Disk.MinBytes/2
	return tracker.LimitSize(used, total, free-needed)
}

// recordRejection implements smtpd.Config.Rejected.
func (m *Member) recordRejection(client mail.Trace, e mail.Envelope, reply string) {
	rejection := tracker.Rejection{Client: client, Envelope: e, Reply: reply}
	m.tracker.Reject(cluster.WallNow(), rejection)
}
