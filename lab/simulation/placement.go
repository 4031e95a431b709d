package simulation

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// In a cluster with shards or a witness, each member stores only some of the
// mail, and the others rely on the replicated state to know who has what. This
// file assigns roles to machines and checks that the state matches what's
// actually on their disks.

// role is a machine's place in the topology. The checks use it as ground truth,
// instead of trusting the member's row in the state.
type role struct {
	shard     tables.Shard
	isWitness bool
	site      string
}

// roleOf returns the role of machine i. With multiple shards, every shard has
// one member at each site.
func (w *world) roleOf(i int) role {
	if w.Topology.IsWitness(i) {
		return role{isWitness: true, site: "elsewhere"}
	}
	sites := 2
	if w.Topology.Shards > 1 {
		sites = w.Topology.Size
	}
	return role{shard: w.Topology.ShardOf(i), site: fmt.Sprint("site", i%sites)}
}

func (r role) isIn(shard tables.Shard) bool { return !r.isWitness && r.shard == shard }

// members returns the machines in the cluster, including the witness but not the spare.
func (w *world) members() []*machine {
	spare := w.spare.Load()
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m == spare })
}

// mailMembers returns the members that accept mail, which excludes the witness.
func (w *world) mailMembers() []*machine {
	return slices.DeleteFunc(w.members(), func(m *machine) bool { return m.currentRole().isWitness })
}

func (m *machine) currentRole() role {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.role
}

// isReady reports whether p is accepting mail or, for a witness, whether it's
// in service as a voter with a valid lease.
func (p *process) isReady() bool {
	if !p.role.isWitness {
		return p.engine.Queue().Ready() == nil
	}
	s := p.engine.State().Settings()
	self := s.Member(p.id)
	return self != nil && self.InService() && s.IsVoter(p.id) && p.engine.Node().Lease().Valid()
}

// mustKeep reports whether p is required to store m's content.
func (p *process) mustKeep(m *tables.Message) bool {
	return p.role.isIn(m.Shard) || slices.Contains(m.Holders, p.id)
}

// isMissing reports whether p is required to store m's content but doesn't have it yet.
func (p *process) isMissing(m *tables.Message) bool { return p.mustKeep(m) && !p.stores(m.Content.ID) }

func (p *process) stores(id mail.ContentID) bool {
	_, ok := p.engine.Content().Stat(id)
	return ok
}

// checkNoWitness records a violation if p is a witness. Call it whenever a
// process contacts the mailbox server.
func (p *process) checkNoWitness() {
	if p.role.isWitness {
		p.machine.world.violate("witness %s connected to the mailbox server", p.machine.name)
	}
}

// disks provides access to all members' disks. It keeps the running members'
// engines open until close is called.
type disks struct {
	running    []*process
	unreadable int // number of members whose disks can't be read; assumed to have everything
}

// openDisks returns the disks of all members except leaving, which may be nil.
// The caller must close the result.
func (w *world) openDisks(leaving *machine) (d disks) {
	for _, m := range w.members() {
		switch p := m.process(); {
		case m == leaving || m.isDetached():
		case p != nil && p.enter():
			d.running = append(d.running, p)
		default:
			d.unreadable++
		}
	}
	return d
}

func (d disks) close() {
	for _, p := range d.running {
		p.leave()
	}
}

// countCopies returns an upper bound on the number of members that store the
// given content.
func (d disks) countCopies(id mail.ContentID) int {
	copies := d.unreadable
	for _, p := range d.running {
		if p.stores(id) {
			copies++
		}
	}
	return copies
}

// hasExpired reports whether any member has removed the message from its state,
// and may therefore have deleted its content.
func (d disks) hasExpired(id mail.ID) bool {
	return slices.ContainsFunc(d.running, func(p *process) bool {
		v := p.engine.State().View()
		defer v.Close()
		_, exists := v.Message(id)
		return !exists && v.Tables.Applied().Index >= id.Index()
	})
}

// newest returns the process with the highest applied index, or nil if there isn't one.
func (d disks) newest() (newest *process) {
	var furthest uint64
	for _, p := range d.running {
		if at, _ := p.engine.State().Applied(); at > furthest {
			newest, furthest = p, at
		}
	}
	return newest
}

// checkAckedCopies checks that a newly acknowledged message is on as many disks
// as guaranteed. disksGone is the value of w.disksGone before the submission.
// If it has since changed, the check is skipped, because a disk with the
// message may have been lost.
func (w *world) checkAckedCopies(s *submission, disksGone int64) {
	d := w.openDisks(nil)
	defer d.close()
	copies := d.countCopies(s.content)
	if copies < w.Topology.Copies() && w.disksGone.Load() == disksGone && !d.hasExpired(s.id) {
		w.violate("%s was acknowledged, but is on only %d of %d disks", s.id, copies, w.Topology.Copies())
	}
}

// checkTwoCopies checks that every message is on at least two disks, not
// counting leaving, which may be nil.
func (w *world) checkTwoCopies(leaving *machine) {
	d := w.openDisks(leaving)
	defer d.close()
	newest := d.newest()
	if newest == nil {
		return
	}
	v := newest.engine.State().View()
	defer v.Close()
	for id, c := range v.Placements(mail.ID{}) {
		if d.countCopies(c.ID) < 2 && !d.hasExpired(id) {
			w.violate("%s is on fewer than two disks after a membership change", id)
		}
	}
}

// checkPlacement checks that the roles and content locations in the most
// up-to-date state match the running members.
func (w *world) checkPlacement() {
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
			d.checkMessagePlacement(m, p, row)
		}
	}
}

// falseClaims counts the consecutive checks in which a process has reported
// having all its mail while it couldn't read a message.
type falseClaims map[claim]int

type claim struct {
	process *process
	message mail.ID
}

// checkAllMail checks that a member that reports having all its mail can read
// all of it, unless it's lost. Members need a moment to notice what's missing,
// so call it every few seconds, passing the previous result.
func (w *world) checkAllMail(previous falseClaims) falseClaims {
	const limit = 3
	current := falseClaims{}
	w.forEachProcess(func(p *process) {
		if !p.reportsAllMail() {
			return
		}
		v := p.engine.State().View()
		defer v.Close()
		for m := range v.Messages(mail.ID{}) {
			if !p.mustKeep(m) || m.Lost() || p.engine.Content().Verify(m.Content.ID) == nil || p.dead() {
				continue
			}
			c := claim{process: p, message: m.ID}
			if current[c] = previous[c] + 1; current[c] == limit {
				w.violate("%s reports having all its mail, but cannot read %s", p.machine.name, m.ID)
			}
		}
	})
	return current
}

// reportsAllMail is the equivalent of api.MemberReport.HasAllMail.
func (p *process) reportsAllMail() bool {
	r := p.engine.Repair()
	return p.engine.Node().Lease().Valid() && !api.Refill(r.Progress()).IsPending() && !api.Scrub(r.ScrubProgress()).IsPending()
}

func (p *process) checkRole(row *tables.Member) {
	if row.Witness != p.role.isWitness || !row.Witness && row.Shard != p.role.shard {
		p.machine.world.violate("%s joined as %+v, but has shard %d and witness %v", row.Name, p.role, row.Shard, row.Witness)
	}
}

// checkMessagePlacement checks p's involvement with m. A witness must not be
// its primary server, a recorded holder must have its content, and a member
// that joined later must not fetch it from another shard.
func (d disks) checkMessagePlacement(m *tables.Message, p *process, row *tables.Member) {
	w := p.machine.world
	if p.role.isWitness && m.Primary == p.id {
		w.violate("the witness %s is the primary server of %s", row.Name, m.ID)
	}
	if row.HasContent(m) && !p.stores(m.Content.ID) && !p.dead() && !d.hasExpired(m.ID) {
		w.violate("%s is recorded as a holder of %s, but does not have it on disk", row.Name, m.ID)
	}
	couldNotStandIn := m.Accepted < row.Joined
	if couldNotStandIn && !p.mustKeep(m) && p.stores(m.Content.ID) {
		w.violate("%s fetched %s, which belongs to shard %d", row.Name, m.ID, m.Shard.Number())
	}
}

const (
	reconnectTime = 10 * time.Second // allowed for all members to reconnect after faults are cleared
	fetchTime     = 10 * time.Second // allowed after the 250 reply for a message to reach every member that needs it
)

// checkSteadyState checks that, in a healthy cluster, every member accepts mail
// on the first attempt, and that the mail is stored by exactly the members of
// its shard.
func (w *world) checkSteadyState() {
	time.Sleep(reconnectTime)
	var accepted []*submission
	for _, m := range w.mailMembers() {
		s := &submission{messageID: fmt.Sprintf("<%s@calm>", m.name), rcpts: []string{"user@example.test"}}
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
					s.messageID, s.shard.Number(), p.machine.name, has)
			}
		}
	})
}
