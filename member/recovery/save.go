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

// Saver writes backups of the cluster from a running member.
type Saver struct {
	Member  string // this member's name
	Version string // mailraft version
	State   *fsm.FSM
	Content *content.Store
	Replica *replica.Replica
	Repair  *repair.Repairer
	Logger  hclog.Logger
}

// Save writes a backup to out, consisting of a snapshot of this member's state
// and the content of its messages. The cluster keeps accepting and delivering
// mail in the meantime.
//
// Local content is pinned (protected from deletion) until Save returns. Other
// content is first fetched from another member to this disk. If that fails, the
// backup still succeeds, and records the content as expired if its messages
// have expired since the snapshot, or as absent if they still need it.
//
// If the mail is split among several shards, the backup excludes the content of
// the Safety Net. That's because a restore starts with a single member, whose
// disk wouldn't have space for every shard's mail. The snapshot still has those
// messages' rows, which a restore drops.
func (s *Saver) Save(ctx context.Context, out io.Writer) error {
	// unpin also closes the view.
	v, unpin := s.Repair.Pin()
	defer unpin()
	b, ok := v.Boundary()
	if !ok || b.Boundary == "" {
		return errors.New("this member has not received the cluster state yet: run the backup on another member")
	}

	applied := v.Applied()
	header := backup.Header{
		Boundary:         b.Boundary,
		Name:             b.Name,
		Generation:       b.Generation,
		Member:           s.Member,
		Version:          s.Version,
		Index:            applied.Index,
		Term:             applied.Term,
		Time:             applied.Time,
		WithoutSafetyNet: len(v.Settings().Shards()) > 1,
	}

	// Select the messages and content up front, because the header needs the
	// totals. By default that's everything, since a zero ID starts from the
	// first row. Both iterators can be reused. If there are several shards,
	// much of the content is remote, so placements records which members should
	// have it.
	messages, contents := v.Messages(mail.ID{}), v.Contents(mail.ContentID{})
	placements := map[mail.ContentID]tables.Placement{}
	if header.WithoutSafetyNet {
		undelivered := map[mail.ContentID]mail.Content{}
		// maps.Values is lazy, so contents will include what the loop adds below.
		messages, contents = undeliveredMessages(v), maps.Values(undelivered)
		for m := range messages {
			undelivered[m.Content.ID] = m.Content
			placements[m.Content.ID] = m.Placement()
		}
	}
	for c := range contents {
		header.ContentCount++
		header.ContentBytes += c.Size
	}

	w := backup.NewWriter(out, header)
	rows := bufio.NewWriterSize(w, 256<<10)
	if err := errors.Join(fsm.WriteBackup(v.Tables, rows), rows.Flush()); err != nil {
		return err
	}

	for c := range contents {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if p, isKnown := placements[c.ID]; isKnown && !s.isReachable(p) {
			w.RecordAbsent(c.ID)
		} else if err := s.saveContent(ctx, w, c); err != nil {
			return err
		}
	}

	if w.Err() != nil {
		return w.Err()
	}
	return w.Close(countMessages(v, messages))
}

// undeliveredMessages returns the messages to back up when the Safety Net is
// excluded. Besides queued mail, those are the messages that still need a
// bounce or other DSN, that an open resubmit request needs, or whose
// resubmission failed. A restore keeps the same set; see fsm.MergeShards.
func undeliveredMessages(v *tables.View) iter.Seq[*tables.Message] {
	requests := slices.Collect(v.OpenRequests())
	return func(yield func(*tables.Message) bool) {
		for m := range v.Messages(mail.ID{}) {
			if _, isKept := safetynet.KeepReason(v.Tables, m, requests); isKept && !yield(m) {
				return
			}
		}
	}
}

// isReachable reports whether the content that p describes (p.ID) is on this
// disk or should be on a connected member. Without this check, if a whole shard
// were down, we'd wait for each of its hosts to time out for every message.
func (s *Saver) isReachable(p tables.Placement) bool {
	_, isLocal := s.Content.Stat(p.ID)
	return isLocal || slices.ContainsFunc(s.Replica.Stats().Peers, func(peer replica.PeerStats) bool {
		m := s.State.Settings().Member(peer.ID)
		return peer.Connected && m != nil && p.MustBeStoredBy(m)
	})
}

// maxReadAttempts allows for one retry. If the local copy is corrupt,
// Repair.HandleCorruption discards it, so the retry fetches the content from
// another member. The backup marks a partly written attempt as incomplete.
const maxReadAttempts = 2

// saveContent writes c to the backup, or records it as absent or expired. It
// only returns an error if the backup can't be written, which w reports through
// w.Err.
func (s *Saver) saveContent(ctx context.Context, w *backup.Writer, c mail.Content) error {
	for range maxReadAttempts {
		r, err := s.openForBackup(ctx, c)
		if err == nil {
			err = w.WriteContent(c, r)
			_ = r.Close()
		}
		switch {
		case w.Err() != nil:
			return w.Err()
		case err == nil:
			return nil
		case errors.Is(err, replica.ErrDamaged):
			s.Repair.HandleCorruption(err)
		}
		s.Logger.Debug("cannot read content for the backup", "content", c.ID.String(), "error", err)
	}

	// We couldn't read it, but that only counts as a loss if a message still
	// references it.
	v := s.State.View()
	defer v.Close()
	if _, wanted := v.LookupContent(c.ID); wanted {
		s.Logger.Warn("content omitted from the backup because no running member has it", "content", c.ID.String())
		w.RecordAbsent(c.ID)
	} else {
		w.RecordExpired()
	}
	return w.Err()
}

// fetchTimeout limits the time to fetch one message's content from another member.
const fetchTimeout = time.Minute

// openForBackup opens c, first fetching it from another member if necessary.
func (s *Saver) openForBackup(ctx context.Context, c mail.Content) (io.ReadCloser, error) {
	r, err := s.Content.Open(c.ID)
	// replica.ErrNotFound and replica.ErrDamaged are aliases for the content
	// store's errors.
	if !errors.Is(err, replica.ErrNotFound) {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	if err := s.Replica.Pull(ctx, c); err != nil {
		return nil, err
	}
	return s.Content.Open(c.ID)
}

// countMessages computes the statistics for the backup's trailer. messages must
// be in ID order, which is oldest first.
func countMessages(v *tables.View, messages iter.Seq[*tables.Message]) backup.Counts {
	var c backup.Counts
	databases := map[string]*backup.Database{}
	database := func(name string) *backup.Database {
		if databases[name] == nil {
			databases[name] = &backup.Database{Name: name}
		}
		return databases[name]
	}

	for d := range v.Databases() {
		database(d.Name)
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
			c.InSafetyNet++
		}
		if m.Lost() {
			c.Lost++
		}
		for i := range m.Recipients {
			if r := &m.Recipients[i]; r.Database != "" {
				countRecipient(database(r.Database), r, m.Content.Size)
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(databases)) {
		c.Databases = append(c.Databases, *databases[name])
	}
	return c
}

// countRecipient adds r and its message's size to d's statistics, if r is
// awaiting delivery or its delivery is still in the Safety Net. d.Oldest and
// d.Newest are delivery times.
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
