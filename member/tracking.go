package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/cluster"
	"mailraft/cluster/pki"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/member/tracker"
	"mailraft/smtpd/handover"
	"mailraft/store/tracking"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// openTracker opens the tracking records. They must never keep a member from starting. If they are
// damaged, it begins new ones, and the missing records are copied from other members. If the disk does
// not let it read or write them, the new ones stay in memory until the next start.
func (m *Member) openTracker() error {
	dir, log := m.cfg.Path(datadir.DirTracking), m.log.Named("tracker")
	c := tracker.Config{Self: m.id.ID, State: m.fsm, SizeMax: m.trackingSpace, Peers: m.peerAddresses, Logger: log,
		Copy: func(ctx context.Context, addr string, request []byte) ([]byte, error) {
			return m.caller.Call(ctx, addr, kindRecords, request)
		},
		MayCopy: func() bool { p := m.repair.Progress(); return p.Missing == 0 && !p.Counting }}
	err := m.useTracker(c, vfs.Default, dir)
	if errno := syscall.Errno(0); err != nil && (!errors.As(err, &errno) || errno == syscall.ENOENT) {
		log.Error("the tracking records are damaged, will copy them from other members", "error", err)
		if err = os.RemoveAll(dir); err == nil {
			err = m.useTracker(c, vfs.Default, dir)
		}
	}
	if err != nil {
		log.Error("cannot open the tracking records; new ones are kept in memory until this member is restarted", "error", err)
		c.SizeMax = func(int64) int64 { return trackingSizeMin }
		c.MayCopy = func() bool { return false }
		if err := m.useTracker(c, vfs.NewMem(), dir); err != nil {
			return err
		}
	}
	m.work.Go(func() { m.tracker.Run(m.ctx) })
	return nil
}

// useTracker opens the tracker with the records in a directory.
func (m *Member) useTracker(c tracker.Config, fs vfs.FS, dir string) (err error) {
	if fs == vfs.Default {
		if err := datadir.MakePrivate(dir); err != nil {
			return err
		}
	}
	if c.Store, err = tracking.Open(fs, dir, c.Logger); err != nil {
		return err
	}
	t, err := tracker.New(c)
	if err != nil {
		return errors.Join(err, c.Store.Close())
	}
	m.tracker = t
	return nil
}

func (m *Member) closeTracker() {
	if m.tracker != nil {
		m.logCloseError("tracking records", m.tracker.Close())
	}
}

const (
	trackingShare   = 10       // the tracking records may use at most 1/trackingShare of the disk
	trackingSizeMin = 32 << 20 // limit in bytes if the disk is nearly full, or if the records are kept in memory
)

// trackingSpace implements tracker.Config.SizeMax.
func (m *Member) trackingSpace(used int64) int64 {
	total, free := diskTotal(m.cfg.Dir), m.content.Stats().Free
	if total < 0 || free < 0 { // unknown
		return math.MaxInt64
	}
	// Deleted records cannot be restored, so they shrink only shortly before mail would be rejected.
	needed := m.cfg.Disk.Min() + m.cfg.Disk.Min()/2
	return limitTrackingSize(used, total, free-needed)
}

// limitTrackingSize returns how many bytes the tracking records may need on a disk. spare is the free space that mail
// does not need. If it is negative, the records shrink by this amount, so that they never cause mail to be rejected.
func limitTrackingSize(used, total, spare int64) int64 {
	return min(total/trackingShare, max(used+spare, trackingSizeMin))
}

// recordRejection implements smtpd.Config.Rejected.
func (m *Member) recordRejection(client mail.Trace, e mail.Envelope, reply string) {
	m.tracker.Reject(mail.At(cluster.WallTime()), tracker.Rejection{Client: client, Envelope: e, Reply: reply, Attempts: 1})
}

// recordRejections records mail that a front end has rejected.
func (m *Member) recordRejections(report handover.Rejections) {
	var all []tracker.Rejection
	for _, r := range report.Items {
		all = append(all, tracker.Rejection{
			Client:   mail.Trace{Address: cmp.Or(r.Client, tracker.OtherClients), User: r.User, Session: r.Session},
			Envelope: mail.Envelope{ReversePath: r.Sender, Recipients: []string{r.Recipient}},
			Reply:    r.Reply, Attempts: r.Attempts})
	}
	m.tracker.Reject(mail.At(cluster.WallTime()), all...)
}

// trackingTime limits how long a search waits for other members.
const trackingTime = 3 * time.Second

// searchTracking searches the records of all members, because only the member that has rejected
// mail has a record of it, and a new member may still copy records.
func (m *Member) searchTracking(ctx context.Context, q api.TrackingQuery) (api.Tracked, error) {
	found, err := m.searchOwnTracking(ctx, q)
	if err != nil {
		m.log.Warn("cannot search the own tracking records", "error", err)
		found = api.Tracked{Unreachable: []string{m.id.Name}}
	}
	ctx, cancel := context.WithTimeout(ctx, trackingTime)
	defer cancel()
	replies, failures := searchMethod.CallAll(ctx, m.caller, m.peerAddresses(), q)
	v := m.fsm.View()
	names := view.NamesOf(v)
	v.Close()
	for id, err := range failures {
		m.log.Debug("cannot search the tracking records of a member", "member", names.Name(id), "error", err)
		found.Unreachable = append(found.Unreachable, names.Name(id))
	}
	var complete mail.ID // from here on, the results of all members are complete
	for _, other := range replies {
		if n := len(other.Items); other.More && n > 0 && slices.Compare(other.Items[n-1].ID[:], complete[:]) > 0 {
			complete = other.Items[n-1].ID
		}
		found.Items = append(found.Items, other.Items...)
		found.More = found.More || other.More
	}
	slices.Sort(found.Unreachable)
	found.Items = slices.DeleteFunc(mergeTracked(found.Items), func(x api.Message) bool { return slices.Compare(x.ID[:], complete[:]) < 0 })
	if len(found.Items) > q.Limit {
		found.Items, found.More = found.Items[:q.Limit], true
	}
	return found, nil
}

// mergeTracked sorts messages, the newest first. If members have different records of a message, it
// keeps one that has finished.
func mergeTracked(all []api.Message) []api.Message {
	slices.SortStableFunc(all, func(a, b api.Message) int {
		if order := slices.Compare(b.ID[:], a.ID[:]); order != 0 {
			return order
		}
		return int(b.Finished - a.Finished)
	})
	return slices.CompactFunc(all, func(a, b api.Message) bool { return a.ID == b.ID })
}

// trackedBytesMax limits the size of a reply to another member.
const trackedBytesMax = 900 << 10

// handleSearch answers a search of another member, with as many messages as fit into a reply.
func (m *Member) handleSearch(ctx context.Context, _ pki.Identity, q api.TrackingQuery) (api.Tracked, error) {
	found, err := m.searchOwnTracking(ctx, q)
	if err != nil {
		return found, err
	}
	for {
		b, err := json.Marshal(found)
		if err != nil || len(b) <= trackedBytesMax || len(found.Items) == 0 {
			return found, err
		}
		found.Items, found.More = found.Items[:len(found.Items)/2], true
	}
}

func (m *Member) searchOwnTracking(ctx context.Context, q api.TrackingQuery) (found api.Tracked, err error) {
	messages, err := m.tracker.Search(ctx, q)
	if err != nil {
		return found, fmt.Errorf("search the tracking records: %w", err)
	}
	if len(messages) > q.Limit {
		messages, found.More = messages[:q.Limit], true
	}
	v := m.fsm.View()
	defer v.Close()
	names, now := view.NamesOf(v), v.Tables.Applied().Time
	for _, x := range messages {
		doc := view.Message(x, names, now)
		doc.Detail = view.Detail(v, x, names)
		found.Items = append(found.Items, doc)
	}
	found.Since = m.tracker.Oldest()
	return found, nil
}
