package repair

import (
	"fmt"
	"io"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// This file supports "mailraft salvage", which recovers content from a disk
// that no member uses anymore. The command gets a list of missing content from
// ListMissing and passes whatever it finds to Supply. Normal repair takes over
// from there. If the content had been marked as lost, a background job (see
// lost.go) tells the cluster that it's here, and the other members fetch it.

// ListMissing returns the IDs of content that this member should have but
// doesn't, keyed by message ID. It checks the disk rather than relying on
// messages being marked as lost, which happens late, and not at all while a
// member is down.
//
// A member normally stores only the mail of its own shard, but the result also
// includes other shards' content if no running member has it. Otherwise,
// running salvage against a member of the wrong shard would find nothing to
// recover, and the administrator might erase the old disk.
func (r *Repairer) ListMissing() map[mail.ID]mail.ContentID {
	v := r.State.View()
	defer v.Close()
	absent := map[mail.ID]mail.ContentID{}
	contents := r.Content.Lookup()
	s := v.Settings()
	self, _ := v.Member(r.Self)
	for id, placement := range v.Placements(mail.ID{} /* from */) {
		_, isPresent := contents.Stat(placement.ID)
		// Another shard's content counts as present if a member that is running
		// and hasn't been removed is known to have it.
		if !placement.MustBeStoredBy(&self) {
			m, _ := v.Message(id)
			canSend := func(other tables.Member) bool { return other.Up && !other.IsRetired() && other.HasContent(m) }
			isPresent = slices.ContainsFunc(s.Members, canSend)
		}
		if !isPresent {
			absent[id] = placement.ID
		}
	}
	return absent
}

// Supply stores the content of message id, read from the given reader, and
// returns once it's on disk. It fails if the size or checksum differs from that
// of the accepted message, and does nothing if the message no longer exists.
//
// If the message belongs to another shard, Supply also adds this member to the
// message's Holders, and we keep it as a stand-in for that shard. Otherwise the
// cluster wouldn't know that the content is available here.
func (r *Repairer) Supply(id mail.ID, from io.Reader) error {
	v := r.State.View()
	m, exists := v.Message(id)
	v.Close()
	if !exists {
		return nil
	}
	if err := r.storeSupplied(m, from); err != nil || r.mustStore(m.Placement()) {
		return err
	}
	// With FoundOn set, the ContentLost command records that the content was found.
	_, err := r.proposer.ProposeAndApply(r.ctx, command.KindContentLost, command.ContentLost{IDs: []mail.ID{id}, FoundOn: r.Self})
	return err
}

// storeSupplied verifies and stores m's content, unless it's already on disk.
func (r *Repairer) storeSupplied(m *tables.Message, from io.Reader) error {
	if _, isLocal := r.Content.Stat(m.Content.ID); isLocal {
		return nil
	}
	w, err := r.Content.Create(m.Content.ID)
	if err != nil {
		return err
	}
	defer w.Abort()
	// Allow one extra byte, so that oversized input fails the size check.
	if _, err := io.Copy(w, io.LimitReader(from, m.Content.Size+1)); err != nil {
		return fmt.Errorf("store the content of %s: %w", m.ID, err)
	}
	if w.Size() != m.Content.Size || w.Sum() != m.Content.Sum {
		return mail.Replyf(554, "5.6.0", "content does not match message %s", m.ID)
	}
	done := make(chan error, 1)
	w.Commit(m.Content.NotAfter, func(err error) { done <- err })
	return <-done
}
