package repair

import (
	"fmt"
	"io"
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// A content may be only on a disk that no member uses any more. "mailraft salvage" reads such a disk,
// and gives this member each content that it lacks. From there the content takes the usual way: findLost reports
// it if it was marked as lost, and the other members fetch it.

// ListAbsent returns the content of each message that this member keeps, and whose content is not on its disk. It does
// not rely on the marks of lost content, because they come late, and not at all while a member is down.
//
// It also lists the content of other shards that no running member has. Otherwise a salvage on the wrong member
// would find nothing, and the operator would erase that disk.
func (r *Repairer) ListAbsent() map[mail.ID]mail.ContentID {
	v := r.State.View()
	defer v.Close()
	absent := map[mail.ID]mail.ContentID{}
	contents := r.Content.Lookup()
	s := v.Settings()
	self, _ := v.Member(r.Self)
	for id, c := range v.MessageContents(mail.ID{}) {
		_, isPresent := contents.Stat(c.ID)
		if !c.KeptBy(&self) {
			m, _ := v.Message(id)
			canSend := func(other tables.Member) bool { return other.Up && other.Retired == 0 && other.Has(m) }
			isPresent = slices.ContainsFunc(s.Members, canSend)
		}
		if !isPresent {
			absent[id] = c.ID
		}
	}
	return absent
}

// Supply stores the content of a message, and returns when it is on disk. It returns an error if the bytes are
// not those that were accepted. It does nothing if the message does not exist any more.
//
// For a message of another shard, this member becomes a stand-in. Otherwise no member would know that it can deliver it.
func (r *Repairer) Supply(id mail.ID, from io.Reader) error {
	v := r.State.View()
	m, isWanted := v.Message(id)
	v.Close()
	if !isWanted {
		return nil
	}
	if err := r.storeSupplied(m, from); err != nil || r.keeps(m.Placement()) {
		return err
	}
	_, err := r.proposer.ProposeAndApply(r.ctx, command.KindContentLost, command.ContentLost{IDs: []mail.ID{id}, FoundOn: r.Self})
	return err
}

// storeSupplied writes the content of a message to the disk, unless it is there.
func (r *Repairer) storeSupplied(m *tables.Message, from io.Reader) error {
	if _, isHere := r.Content.Stat(m.Content.ID); isHere {
		return nil
	}
	w, err := r.Content.Create(m.Content.ID)
	if err != nil {
		return err
	}
	defer w.Abort()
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
