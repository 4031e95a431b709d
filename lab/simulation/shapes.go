package simulation

import (
	"fmt"
	"slices"
	"time"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// With shards and a witness, a member has only a part of the mail, and the others rely on the state to know which
// part. This file gives the machines their roles, and compares the state with what is really on their disks.

// role is the place of a machine in the shape. The checks trust it rather than the row of the member.
type role struct {
	shard     tables.Shard
	isWitness bool
	site      string
}

// roleOf returns the role of machine i. If there are several shards, each has one member at each site.
func (w *world) roleOf(i int) role {
	if w.Shape.IsWitness(i) {
		return role{isWitness: true, site: "elsewhere"}
	}
	sites := 2
	if w.Shape.Shards > 1 {
		sites = w.Shape.Size
	}
	return role{shard: w.Shape.ShardOf(i), site: fmt.Sprint("site", i%sites)}
}

func (r role) isIn(shard tables.Shard) bool { return !r.isWitness && r.shard == shard }

// members returns the machines that belong to the boundary, including the witness.
func (w *world) members() []*machine {
	spare := w.spare.Load()
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m == spare })
}

// mailMembers returns the members that accept mail.
func (w *world) mailMembers() []*machine {
	return slices.DeleteFunc(w.members(), func(m *machine) bool { return m.currentRole().isWitness })
}

func (m *machine) currentRole() role {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.role
}

// isReady reports whether a member accepts mail, or is a witness that is up and votes.
func (p *process) isReady() bool {
	if !p.role.isWitness {
		return p.engine.Queue().Ready() == nil
	}
	s := p.engine.State().Settings()
	self := s.Member(p.id)
	return self != nil && self.InService() && s.Voter(p.id) && p.engine.Node().Lease().Valid()
}

// mustKeep reports whether the content of a message belongs on the disk of the process.
func (p *process) mustKeep(m *tables.Message) bool {
	return p.role.isIn(m.Shard) || slices.Contains(m.Holders, p.id)
}

// lacks reports whether the process must keep the content of a message, but does not have it yet.
func (p *process) lacks(m *tables.Message) bool { return p.mustKeep(m) && !p.stores(m.Content.ID) }

func (p *process) stores(id mail.ContentID) bool {
	_, ok := p.engine.Content().Stat(id)
	return ok
}

// checkNoWitness is called whenever a process talks to the mailbox server.
func (p *process) checkNoWitness() {
	if p.role.isWitness {
		p.machine.world.violate("witness %s connected to the mailbox server", p.machine.name)
	}
}

// disks is a look at the disks of all members at one moment. Its processes stay open until close is called.
type disks struct {
	running []*process
	off     int // members whose disks cannot be read now; they may have any content
}

// openDisks looks at all members but the one that is leaving, which may be nil.
func (w *world) openDisks(leaving *machine) (d disks) {
	for _, m := range w.members() {
		switch p := m.process(); {
		case m == leaving || m.isAway():
		case p != nil && p.enter():
			d.running = append(d.running, p)
		default:
			d.off++
		}
	}
	return d
}

func (d disks) close() {
	for _, p := range d.running {
		p.leave()
	}
}

// countCopies returns how many members have a content at most.
func (d disks) countCopies(id mail.ContentID) int {
	copies := d.off
	for _, p := range d.running {
		if p.stores(id) {
			copies++
		}
	}
	return copies
}

// hasExpired reports whether a member has removed a message from its state, and so may have deleted the content.
func (d disks) hasExpired(id mail.ID) bool {
	return slices.ContainsFunc(d.running, func(p *process) bool {
		v := p.engine.State().View()
		defer v.Close()
		_, exists := v.Message(id)
		return !exists && v.Tables.Applied().Index >= id.Index()
	})
}

// newest returns the process that has applied the most entries, or nil.
func (d disks) newest() (newest *process) {
	var furthest uint64
	for _, p := range d.running {
		if at, _ := p.engine.State().Applied(); at > furthest {
			newest, furthest = p, at
		}
	}
	return newest
}

// checkPromise checks that a message is on as many disks as its 250 promises. disksGone is world.disksGone from before
// the submission. If it has changed, a disk that had the message may be gone.
func (w *world) checkPromise(s *submission, disksGone int64) {
	d := w.openDisks(nil)
	defer d.close()
	copies := d.countCopies(s.content)
	if copies < w.Shape.Copies() && w.disksGone.Load() == disksGone && !d.hasExpired(s.id) {
		w.violate("%s was acknowledged, but is on only %d of %d disks", s.id, copies, w.Shape.Copies())
	}
}

// checkTwoCopies checks that each message is on two disks, not counting a member that is leaving.
func (w *world) checkTwoCopies(leaving *machine) {
	d := w.openDisks(leaving)
	defer d.close()
	newest := d.newest()
	if newest == nil {
		return
	}
	v := newest.engine.State().View()
	defer v.Close()
	for id, c := range v.MessageContents(mail.ID{}) {
		if d.countCopies(c.ID) < 2 && !d.hasExpired(id) {
			w.violate("%s is on fewer than two disks after a membership change", id)
		}
	}
}

// checkPlaces compares the roles and the places of content in the newest state with the running members.
func (w *world) checkPlaces() {
	d := w.openDisks(nil)
	defer d.close()
	newest := d.newest()
	if newest == nil {
		return
	}
	v := newest.engine.State().View()
	defer v.Close()
	rows := map[*process]*tables.Member{}
	for _, p := range d.running {
		if row, ok := v.Member(p.id); ok {
			rows[p] = &row
			p.checkRole(&row)
		}
	}
	for m := range v.Messages(mail.ID{}) {
		if shard, ok := w.ledger.shardOf(m.Fields.MessageID); ok && m.Shard != shard {
			w.violate("%s is in shard %d, but was accepted in shard %d", m.ID, m.Shard.Number(), shard.Number())
		}
		for p, row := range rows {
			d.checkPlace(m, p, row)
		}
	}
}

func (p *process) checkRole(row *tables.Member) {
	if row.Witness != p.role.isWitness || !row.Witness && row.Shard != p.role.shard {
		p.machine.world.violate("%s joined as %+v, but has shard %d and witness %v", row.Name, p.role, row.Shard, row.Witness)
	}
}

// checkPlace checks what one member has to do with one message.
func (d disks) checkPlace(m *tables.Message, p *process, row *tables.Member) {
	w := p.machine.world
	if p.role.isWitness && m.Primary == p.id {
		w.violate("the witness %s is the primary server of %s", row.Name, m.ID)
	}
	if row.Has(m) && !p.stores(m.Content.ID) && !p.dead() && !d.hasExpired(m.ID) {
		w.violate("%s is recorded as a holder of %s, but does not have it on disk", row.Name, m.ID)
	}
	couldNotStandIn := m.Accepted < row.Joined
	if couldNotStandIn && !p.mustKeep(m) && p.stores(m.Content.ID) {
		w.violate("%s fetched %s, which belongs to shard %d", row.Name, m.ID, m.Shard.Number())
	}
}

const (
	reconnectTime = 10 * time.Second // after the last repair, until all members are connected
	fetchTime     = 10 * time.Second // after its 250, until all members have a message that they want
)

// checkCalm checks that each member of a healthy boundary accepts mail at the first attempt, and that no member
// outside of its shard stores that mail.
func (w *world) checkCalm() {
	time.Sleep(reconnectTime)
	var accepted []*submission
	for _, m := range w.mailMembers() {
		s := &submission{field: fmt.Sprintf("<%s@calm>", m.name), rcpts: []string{"user@example.test"}}
		if err := m.sendOnce(s); err != nil {
			w.violate("%s rejected mail while all members were healthy: %v", m.name, err)
			continue
		}
		accepted = append(accepted, s)
	}
	time.Sleep(fetchTime)
	w.forEachProcess(func(p *process) {
		for _, s := range accepted {
			if has := p.stores(s.content); has != p.role.isIn(s.shard) {
				w.violate("%s (shard %d) is misplaced with all members healthy; stored on %s: %v",
					s.field, s.shard.Number(), p.machine.name, has)
			}
		}
	})
}
