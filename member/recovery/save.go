package recovery

import (
	"bufio"
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"slices"
	"time"

	"mailraft/cluster/repair"
	"mailraft/cluster/replica"
	"mailraft/fsm"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/store/backup"
	"mailraft/store/content"

	"github.com/hashicorp/go-hclog"
)

// Saver writes backups of the boundary on a running member.
type Saver struct {
	Member  string // name
	Version string // of this binary
	State   *fsm.FSM
	Content *content.Store
	Replica *replica.Replica
	Repair  *repair.Repairer
	Logger  hclog.Logger
}

// Save writes a backup: the state as this member has it now, and the content of all
// its messages. Mail is accepted and delivered meanwhile. Content that this member
// lacks is fetched from another member.
//
// With several shards, the backup has no Safety Net, because a restore begins with one member, whose disk has no
// room for the mail of all shards.
//
// The content on this member is kept until the backup is written, even if its
// messages expire meanwhile. Content that must be fetched may have expired on the
// other members. It is left out and counted, because its messages have expired too.
func (s *Saver) Save(ctx context.Context, out io.Writer) error {
	v, unpin := s.Repair.Pin()
	defer unpin()
	b, ok := v.Boundary()
	if !ok || b.Boundary == "" {
		return errors.New("this member has not received the cluster state yet: run the backup on another member")
	}

	at := v.Applied()
	head := backup.Head{
		Boundary:         b.Boundary,
		Name:             b.Name,
		Generation:       b.Generation,
		Member:           s.Member,
		Version:          s.Version,
		Index:            at.Index,
		Term:             at.Term,
		Time:             at.Time,
		WithoutSafetyNet: len(v.Settings().Shards()) > 1,
	}

	// Choose the messages and contents, and count the contents for the head, which is written first.
	messages, contents := v.Messages(mail.ID{}), v.Contents(mail.ContentID{})
	placements := map[mail.ContentID]tables.Placement{}
	if head.WithoutSafetyNet {
		undelivered := map[mail.ContentID]mail.Content{} // several messages may share a content
		messages, contents = findUndelivered(v), maps.Values(undelivered)
		for m := range messages {
			undelivered[m.Content.ID] = m.Content
			placements[m.Content.ID] = m.Placement()
		}
	}
	for c := range contents {
		head.Contents++
		head.Bytes += c.Size
	}

	w := backup.NewWriter(out, head)
	rows := bufio.NewWriterSize(w, 256<<10)
	if err := errors.Join(fsm.WriteBackup(v.Tables, rows), rows.Flush()); err != nil {
		return err
	}

	for c := range contents {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if p, isKnown := placements[c.ID]; isKnown && !s.isInReach(p) {
			w.Absent(c.ID)
		} else if err := s.saveContent(ctx, w, c); err != nil {
			return err
		}
	}

	if w.Err() != nil {
		return w.Err()
	}
	return w.Close(countMessages(v, messages))
}

// findUndelivered returns the messages that must not expire in the Safety Net. Besides the queue, these are
// messages that a mailbox still lacks, or whose sender must still get a notice.
// A restore keeps the same messages, see fsm.MergeShards.
func findUndelivered(v *tables.View) iter.Seq[*tables.Message] {
	requests := slices.Collect(v.OpenRequests())
	return func(yield func(*tables.Message) bool) {
		for m := range v.Messages(mail.ID{}) {
			if _, isKept := safetynet.WhyKept(v.Tables, m, requests); isKept && !yield(m) {
				return
			}
		}
	}
}

// isInReach reports whether a content is on this disk, or is kept by a connected member. If the hosts of a whole shard
// are off, an attempt to fetch would wait for each of them, again for each message.
func (s *Saver) isInReach(p tables.Placement) bool {
	_, isHere := s.Content.Stat(p.ID)
	return isHere || slices.ContainsFunc(s.Replica.Stats().Peers, func(peer replica.PeerStats) bool {
		m := s.State.Settings().Member(peer.ID)
		return peer.Connected && m != nil && p.KeptBy(m)
	})
}

// saveTries is how often to try to read a content. If it is damaged here, the
// second try fetches it from another member.
const saveTries = 2

// saveContent writes one content to the backup, or records that it is missing. It
// returns an error only if the backup cannot be written.
func (s *Saver) saveContent(ctx context.Context, w *backup.Writer, c mail.Content) error {
	for range saveTries {
		r, err := s.openForBackup(ctx, c)
		if err == nil {
			err = w.Content(c, r)
			_ = r.Close()
		}
		switch {
		case w.Err() != nil:
			return w.Err()
		case err == nil:
			return nil
		case errors.Is(err, replica.ErrDamaged):
			s.Repair.Refetch(err)
		}
		s.Logger.Debug("cannot read content for the backup", "content", c.ID.String(), "error", err)
	}

	// All attempts have failed. That is a loss only if a message still needs the content.
	v := s.State.View()
	defer v.Close()
	if _, wanted := v.HasContent(c.ID); wanted {
		s.Logger.Warn("content omitted from the backup because no running member has it", "content", c.ID.String())
		w.Absent(c.ID)
	} else {
		w.Expired()
	}
	return w.Err()
}

// saveFetchTime limits how long fetching one content for a backup may take.
const saveFetchTime = time.Minute

// openForBackup opens a content, or fetches it first. The content may belong to a
// message that has expired since the backup began.
func (s *Saver) openForBackup(ctx context.Context, c mail.Content) (io.ReadCloser, error) {
	r, err := s.Content.Open(c.ID)
	if !errors.Is(err, replica.ErrNotFound) {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, saveFetchTime)
	defer cancel()
	if err := s.Replica.Pull(ctx, c); err != nil {
		return nil, err
	}
	return s.Content.Open(c.ID)
}

// countMessages counts the messages of a backup for its summary.
func countMessages(v *tables.View, messages iter.Seq[*tables.Message]) backup.Counts {
	var c backup.Counts
	all := map[string]*backup.Database{}
	of := func(name string) *backup.Database {
		if all[name] == nil {
			all[name] = &backup.Database{Name: name}
		}
		return all[name]
	}

	for d := range v.Databases() {
		of(d.Name)
	}

	for m := range messages {
		c.Messages++
		if c.Messages == 1 {
			c.Oldest = m.Accepted
		}
		c.Newest = m.Accepted
		if m.Active() {
			c.Active++
		} else {
			c.Finished++
		}
		if m.Lost() {
			c.Lost++
		}
		for i := range m.Recipients {
			if r := &m.Recipients[i]; r.Database != "" {
				countRecipient(of(r.Database), r, m.Content.Size)
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(all)) {
		c.Databases = append(c.Databases, *all[name])
	}
	return c
}

func countRecipient(d *backup.Database, r *tables.Recipient, size int64) {
	switch {
	case r.State == tables.Pending:
		d.Pending++
	case r.State == tables.Delivered && !r.LeftSafetyNet:
		d.Delivered++
		if d.Oldest == 0 || r.Done < d.Oldest {
			d.Oldest = r.Done
		}
		d.Newest = max(d.Newest, r.Done)
	default:
		return
	}
	d.Bytes += size
}
