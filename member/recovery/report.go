package recovery

import (
	"fmt"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/dustin/go-humanize/english"
)

// Recovery tells an operator what may be lost if the boundary continues with this member alone. The operator
// reads it before giving consent, and to choose among the remaining members. It is based on this member's disk only.
//
// A message is "unstored" if this member should have its content, but this disk lacks it.
type Recovery struct {
	Boundary   string        `json:"boundary"` // ID
	Name       string        `json:"name"`
	Generation uint64        `json:"generation"` // before the recovery, which increments it
	Member     string        `json:"member"`     // the member that remains
	MemberID   mail.MemberID `json:"queue_database_id"`
	Done       bool          `json:"done"` // the boundary has been recovered

	// Entries up to CertainIndex were committed. Entries from there to LastIndex
	// are in the log of this member, and count as committed after the recovery.
	// Entries committed after LastIndex are lost. If several members remain,
	// recover with the one that has the highest LastTerm or, if these are equal,
	// the highest LastIndex.
	CertainIndex uint64    `json:"certain_index"`
	AppliedIndex uint64    `json:"applied_index"`
	AppliedTime  mail.Time `json:"applied_time"`
	LastIndex    uint64    `json:"last_index"`
	LastTerm     uint64    `json:"last_term"`
	LastTime     mail.Time `json:"last_time"`

	Lost      []LostMember `json:"lost_members"`
	Messages  int          `json:"messages"`  // including those in the Safety Net
	Active    int          `json:"active"`    // messages still to be delivered
	Uncertain int          `json:"uncertain"` // messages accepted after CertainIndex

	// Unstored lists the messages whose content is not on this disk.
	Unstored      []api.Unstored `json:"unstored"`
	UnstoredCount int            `json:"unstored_active"` // those of Unstored that are still to be delivered
	UnstoredBytes int64          `json:"unstored_bytes"`

	// Elsewhere counts the messages that this member was never meant to store, because they belong to another shard, or
	// because it is a witness. They are not marked as lost, but wait for members of their shard.
	Elsewhere int `json:"elsewhere"`

	appliedTerm uint64
	config      []byte // encoded raft.Configuration before the recovery
}

// LostMember is a member that is given up by a recovery.
type LostMember struct {
	Name          string        `json:"name"`
	ID            mail.MemberID `json:"queue_database_id"`
	Address       string        `json:"address"`
	Voter         bool          `json:"voter"`
	Up            bool          `json:"up"`             // according to the state
	Answers       bool          `json:"answers"`        // something answers at its address
	CommitIndex   uint64        `json:"commit_index"`   // as last reported
	CompleteIndex uint64        `json:"complete_index"` // it had all content up to this log index
	Active        int           `json:"active"`         // messages that it had to deliver
	ActiveBytes   int64         `json:"active_bytes"`
}

// fillReport fills the report from the state as it will be after the recovery.
func (p *recoveryPlan) fillReport(dir *datadir.Offline) error {
	r := &p.report
	b, _ := p.state.Boundary()
	r.Boundary, r.Name, r.Generation = b.Boundary, b.Name, b.Generation
	r.config, r.LastTime = b.Config, p.state.Applied().Time
	r.Lost = p.lostMembers(dir.Identity.ID, b)
	if err := p.checkRecoverable(dir.Identity.ID, b); err != nil {
		return err
	}

	// An entry is certainly committed if it was applied here, or if any member has reported it as committed.
	committed := r.AppliedIndex
	for f := range p.state.Members() {
		committed = max(committed, f.Commit)
		for range p.state.Active(f.ID) {
			r.Active++
		}
	}
	r.CertainIndex = min(committed, r.LastIndex)

	contents := dir.Content.Lookup()
	for id, c := range p.state.MessageContents(mail.ID{}) {
		r.Messages++
		if id.Index() > r.CertainIndex {
			r.Uncertain++
		}
		if !c.KeptBy(&p.self) {
			r.Elsewhere++
		} else if _, ok := contents.Stat(c.ID); !ok {
			p.addUnstored(id)
		}
	}
	return nil
}

// addUnstored adds a message to the report whose content is not on this disk.
func (p *recoveryPlan) addUnstored(id mail.ID) {
	e, ok := p.state.Message(id)
	if !ok {
		return
	}
	r := &p.report
	r.Unstored = append(r.Unstored, UnstoredOf(e))
	r.UnstoredBytes += e.Content.Size
	if e.Active() {
		r.UnstoredCount++
	}
}

// UnstoredOf describes a message whose content is missing.
func UnstoredOf(e *tables.Message) api.Unstored {
	return api.Unstored{ID: e.ID, Sender: e.Envelope.ReversePath, Size: e.Content.Size, Active: e.Active()}
}

// Warnings returns what the operator should know in addition to the figures.
func (r *Recovery) Warnings() (text []string) {
	text = append(text, fmt.Sprintf("everything committed after entry %d of term %d (%s) will be lost, "+
		"including accepted messages and administrative changes; messages delivered since then will be delivered again",
		r.LastIndex, r.LastTerm, r.LastTime))
	if n := r.LastIndex - r.CertainIndex; n > 0 {
		text = append(text, fmt.Sprintf("the log on %s has %s containing %s that may not have been committed; "+
			"they will be treated as committed, so a message may be delivered even though the client received a 4xx reply",
			r.Member, english.Plural(int(n), "entry", ""), english.Plural(r.Uncertain, "message", "")))
	}
	if r.Elsewhere > 0 {
		text = append(text, fmt.Sprintf("%s for content that is only stored on other members; "+
			"rejoin the members of the affected shards with their old content directories, or this mail will be lost",
			english.Plural(r.Elsewhere, "message is waiting", "messages are waiting")))
	}
	return text
}
