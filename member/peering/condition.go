package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/cluster/port"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/raft"
)

// A member cannot notice by itself that its disk was restored from an old image, or that the boundary has continued
// without it. So it surveys the other voters: it exchanges a greeting with each of them (greeter.go). This file runs
// the surveys, and concludes from the answers whether the member may vote. It uses these terms:
//
//   - A member is rolled back if its disk was restored from an old image. Otherwise it is intact.
//   - A clone is a second process that runs on a copy of a member's disk.
//   - A member is serving while it has a lease from the leader, which shows that it belongs to a working majority.
//     It has served if it is serving, or was within the last two minutes.
//   - A recovery lets one survivor continue after the majority was lost. It begins a new generation of the boundary.
//   - A peer denies this member if it answers that this member does not belong to its boundary.
//   - A rival is a serving peer of a boundary that was recovered without this member, and has several voters again.

// condition says whether this member takes part in its boundary, and why not. It is stored in the data directory, so that
// a restart does not end it.
type condition struct {
	kind   kind
	reason string
}

// kind is ordered by severity. review only changes to a more severe kind.
type kind int

const (
	normal kind = iota
	// rolledBack means that the disk was rolled back to an older image. The member receives entries,
	// but does not vote until it has caught up. See vote.go.
	rolledBack
	// waiting means that the boundary was recovered without this member. It connects to no
	// other member until an operator decides.
	waiting
	// unusable means that a majority of the voters continues without this data directory.
	unusable
)

// Limits returns why this member does not vote or connects to no other member, or "". If
// waits is true, it waits for an operator.
func (g *Greeter) Limits() (reason string, waits bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.condition.reason, g.condition.kind == waiting
}

func readCondition(id *datadir.Identity) condition {
	if text, ok := id.Mark(datadir.MarkWaiting); ok {
		return condition{kind: waiting, reason: text}
	}
	if text, ok := id.Mark(datadir.MarkRolledBack); ok {
		return condition{kind: rolledBack, reason: text}
	}
	return condition{}
}

// member is what decide needs to know about this member.
type member struct {
	id         mail.MemberID
	generation uint64          // rises with each recovery of the boundary
	served     bool            // it has had a quorum lately; see hasServed
	voters     []mail.MemberID // the last configuration that it knows has these voters
}

// decide returns the condition that follows from the recent answers of other members.
//
// There are two opposite dangers. If this member goes on wrongly, it may undo committed entries, or deliver mail beside
// another group of members. But any peer may be a clone or may lie, and must not be able to stop a working majority.
// So a member that belongs to a working majority believes no single peer.
func decide(self member, peers map[mail.MemberID]peer) condition {
	// Has the boundary continued without this data directory? A denial alone is no proof, because the peer may be the
	// clone. So denials count only from voters that have a quorum, and only if these voters are a majority.
	var denials []string
	for _, id := range self.voters {
		p := peers[id]
		deniesWithQuorum := p.denies != "" && p.Serving
		if id != self.id && deniesWithQuorum {
			denials = append(denials, p.name+": "+p.denies)
		}
	}
	if len(denials) > len(self.voters)/2 {
		reason := "the other members have continued without this data directory (" + strings.Join(denials, "; ") + ")"
		return condition{kind: unusable, reason: reason}
	}

	// Was the boundary recovered without this member? Then the old members must not form a second boundary. But if their
	// majority works, the peer may be a copy on which a recovery was only practised. Then two rivals must confirm it.
	majorityWorks := self.served || slices.ContainsFunc(self.voters, func(id mail.MemberID) bool {
		p := peers[id]
		isOfSameBoundary := p.Generation == self.generation && p.agrees()
		return isOfSameBoundary && p.Served
	})
	rivals := 0
	for _, p := range peers {
		if p.isRival(self.generation) {
			rivals++
		}
		isBelieved := !majorityWorks || rivals > 1
		if p.wasRecovered(self.generation) && isBelieved {
			return condition{kind: waiting, reason: "the cluster was recovered on " + p.name + " without this member"}
		}
	}

	// Has this member forgotten entries? Its vote could then elect a leader that lacks them, so one peer is enough to stop
	// its votes: a peer that knowsMore remembers a longer log of this member. But a member that has served has forgotten
	// nothing, because a lease requires all entries of the leader.
	var informants []string
	for _, p := range peers {
		if p.knowsMore && !self.served {
			informants = append(informants, p.name)
		}
	}
	if len(informants) > 0 {
		slices.Sort(informants)
		reason := "its disk was rolled back to an older image, according to " + strings.Join(informants, " and ")
		return condition{kind: rolledBack, reason: reason}
	}

	return condition{}
}

// remember records a conversation and acts on the condition that follows.
func (g *Greeter) remember(id mail.MemberID, p peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.refused != "" && p.refused != g.peers[id].refused {
		g.Logger.Warn("member rejected", "member", p.name, "address", p.Address, "reason", p.refused)
	}
	g.peers[id] = p
	g.review()
}

// review enters the condition that follows from the last conversations. The caller must hold mu.
func (g *Greeter) review() {
	b := &g.State.Settings().Boundary
	self := member{id: g.Identity.ID, generation: b.Generation, served: g.hasServed()}
	self.voters, _ = lastVoters(b, self.id)

	recent := map[mail.MemberID]peer{}
	for id, p := range g.peers {
		if p.isRecent() {
			recent[id] = p
		}
	}

	// Only an operator can end the condition waiting. So the member does not enter it before the first survey has shown
	// whether its own majority works.
	next := decide(self, recent)
	isPremature := next.kind == waiting && !g.greeted
	if next.kind > g.condition.kind && !isPremature {
		g.enter(next)
	}
}

// greetingLife is for how long the greeting of another member counts.
const greetingLife = 15 * time.Second

func (p peer) isRecent() bool { return time.Since(p.at) < greetingLife }

// enter changes the condition, stores it, and closes the connections to all members. The caller must hold mu.
func (g *Greeter) enter(next condition) {
	if next.kind != rolledBack {
		next.reason += "; this data directory has " + g.countUndelivered()
	}
	g.condition = next

	var err error
	switch next.kind {
	case unusable:
		g.Fatal(g.Identity.MarkUnusable(fmt.Errorf("%s: %w", next.reason, datadir.ErrUnusable)))
		return
	case waiting:
		g.Logger.Error("this member is waiting for an administrator", "reason", next.reason,
			"help", "stop this member, then list its undelivered messages with: "+
				mail.ShellCommand("mailraft salvage", g.Identity.DataDir()))
		err = g.Identity.SetMark(datadir.MarkWaiting, next.reason)
	case rolledBack:
		g.wasRolledBack = true
		g.Logger.Warn("this member will not vote until it has caught up", "reason", next.reason)
		err = errors.Join(g.markRevert(), g.Identity.SetMark(datadir.MarkRolledBack, next.reason))
	}

	if err != nil {
		g.Fatal(err) // without the file, the member would vote after a restart
	}
	go g.Isolate() // ends its leadership, if it leads
}

// undeliveredMax limits how many messages are counted, because counting takes time.
const undeliveredMax = 1_000_000

// countUndelivered returns the number of messages that this member knows as undelivered.
func (g *Greeter) countUndelivered() string {
	v := g.State.View()
	defer v.Close()
	n := v.CountActive(undeliveredMax)
	if n == undeliveredMax {
		return fmt.Sprintf("at least %d undelivered messages", n)
	}
	return english.Plural(int(n), "undelivered message", "")
}

// lastVoters returns the voters of the last configuration, and the contacts of the other voters. If this member alone
// continues after a recovery, these are the voters before, because they may still have a quorum.
func lastVoters(b *tables.Boundary, self mail.MemberID) (voters []mail.MemberID, contacts []string) {
	config := b.Config
	r := b.Recovery
	continuesAlone := r != nil && r.Survivor == self && len(b.Voters) == 1
	if continuesAlone && r.Config != nil {
		config = r.Config
	}
	if config == nil {
		return nil, nil
	}

	for _, s := range raft.DecodeConfiguration(config).Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		id, _ := mail.ParseMemberID(string(s.ID))
		voters = append(voters, id)
		if id != self {
			contacts = append(contacts, string(s.Address))
		}
	}
	return voters, contacts
}

const (
	surveyInterval = time.Second     // pause between two surveys
	surveyTime     = 2 * time.Second // how long a survey waits for answers
)

// Run surveys the voters after the start, so that this member can vote. Later it surveys them while there is no leader,
// and while needsAnswers has a reason. It returns when ctx ends.
func (g *Greeter) Run(ctx context.Context, n Node) {
	g.node.Store(&n)
	for {
		if n.Lease().Valid() {
			g.served.Store(int64(time.Since(g.started)))
		}

		leader, _ := n.Leader()
		if leader == 0 || g.needsAnswers() {
			g.survey(ctx)
		}
		g.greetRivals(ctx)

		if leader != 0 {
			g.reportRevert(ctx)
			g.reportRollback(ctx) // returns soon, because other members may need answers for their votes
		}

		if !await.Sleep(ctx, surveyInterval) {
			return
		}
	}
}

// isServing reports whether this member has contact with a majority of its voters.
func (g *Greeter) isServing() bool {
	n := g.node.Load()
	return n != nil && (*n).Lease().Valid()
}

// hasServed reports whether this process has had a quorum in the last two minutes. That is
// longer than a restart of another member, which interrupts the quorum.
func (g *Greeter) hasServed() bool {
	if g.isServing() {
		return true // Run may not have recorded it yet
	}
	at := time.Duration(g.served.Load())
	return at > 0 && time.Since(g.started)-at < 2*time.Minute
}

// needsAnswers reports whether this member must greet the voters although it knows a leader. g.greeted is false until this process
// has asked enough voters to begin to vote (see hasAsked).
func (g *Greeter) needsAnswers() bool {
	b := &g.State.Settings().Boundary
	isAlone := b.Recovery != nil && len(b.Voters) == 1 // the recovery may have been a mistake, which the former voters can show

	g.mu.Lock()
	defer g.mu.Unlock()
	isLimited := !g.greeted || g.condition.kind != normal
	return isLimited || isAlone
}

// survey greets all other voters at the same time, and then updates the condition and the right to vote.
func (g *Greeter) survey(ctx context.Context) {
	began := time.Now()
	applied, _ := g.State.Applied() // before the voters are read
	voters, contacts := lastVoters(&g.State.Settings().Boundary, g.Identity.ID)
	g.greetAll(ctx, g.Addresses.Dial, contacts...)

	own := g.newGreeting()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.greeted = g.greeted || g.hasAsked(voters, began, own)
	g.review()
	g.reviewHealing()

	// A member that has given up a damaged log (heal.go) applies the log from its beginning. Until it reaches
	// healing.Index, its state names the voters of long ago, and their answers must not let it vote.
	if g.condition.kind == rolledBack && applied >= g.healing.Index {
		g.reviewVotes(voters, began, own)
	}
}

// greetRivals greets the voters that a rival has named, so that a second one can confirm that its boundary
// works. This member may not know these voters, because they have joined after the recovery.
func (g *Greeter) greetRivals(ctx context.Context) {
	generation := g.State.Settings().Boundary.Generation
	var addrs []string
	g.mu.Lock()
	isTakingPart := g.condition.kind < waiting
	for _, p := range g.peers {
		isRecentRival := p.isRival(generation) && p.isRecent()
		if isTakingPart && isRecentRival {
			addrs = append(addrs, p.OtherVoters...)
		}
	}
	g.mu.Unlock()

	g.greetAll(ctx, g.Addresses.dial, addrs...)
}

const (
	restartTime   = 30 * time.Second // a member that was down for longer may have another disk
	answerWaitMax = time.Minute      // how long such a member waits for the answers of the others
)

// hasAsked reports whether this member has asked enough voters since its start, so that it may begin to vote. The danger
// is that its disk was rolled back while it was down, which only other voters can know. Only answers since the
// survey began count. own is the greeting of this member. The caller must hold mu.
func (g *Greeter) hasAsked(voters []mail.MemberID, began time.Time, own greeting) bool {
	answers := 0
	for _, id := range voters {
		// A voter that is down according to the state counts only if it answers, because its disk may
		// be newer than this state.
		if p, ok := g.peers[id]; ok && !p.at.Before(began) {
			answers++
		}
	}

	// The log knows better when this member was last running, because an idle member rarely syncs its state.
	var logTime mail.Time
	if _, last := g.readLastEntry(); last.Type == raft.LogCommand {
		_, logTime, _, _ = command.Header(last.Data) // zero if the log is empty
	}
	downTime := g.started.Sub(max(own.Time, logTime).Std()).Abs()

	switch {
	case len(g.State.Settings().Boundary.Voters) < 2:
		return true // there is no other voter to ask
	case overlapsEveryMajority(answers, len(voters)):
		return true // for each committed entry, a voter that has stored it has answered
	case downTime < restartTime:
		return true // the disk is hardly another one, so a restart does not wait for voters that are down
	default:
		// The wait must end, because otherwise a boundary whose other members are lost for good would never start.
		return time.Since(g.started) > answerWaitMax
	}
}

// overlapsEveryMajority reports whether each majority of the voters includes at least one of any n voters.
func overlapsEveryMajority(n, voters int) bool { return n >= voters-voters/2 }

// Abstains reports whether another member does not vote now, because its disk was rolled back or it
// waits for an operator. If too many disks were rolled back, their members vote all the same.
func (g *Greeter) Abstains(id mail.MemberID) bool {
	voters, _ := lastVoters(&g.State.Settings().Boundary, g.Identity.ID)
	g.mu.Lock()
	defer g.mu.Unlock()

	intact := len(voters)
	if g.condition.kind == rolledBack {
		intact--
	}
	for _, p := range g.peers {
		isTrusted := p.agrees() && p.isRecent()
		if isTrusted && p.RolledBack {
			intact--
		}
	}

	switch p := g.peers[id]; {
	case !p.isRecent():
		return false
	case p.waits != "":
		return true
	default:
		canElectWithoutIt := intact > len(voters)/2
		return p.RolledBack && canElectWithoutIt
	}
}

// MayMove reports whether this member may record a new address in the state. A clone that was
// started elsewhere while the original restarts must not do that before the original is back.
func (g *Greeter) MayMove() bool {
	const returnTime = 5 * time.Minute
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.wasRolledBack || time.Since(g.started) > returnTime
}

// greetAll greets members at the same time, and waits for surveyTime at most.
func (g *Greeter) greetAll(ctx context.Context, dial DialFunc, contacts ...string) {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	var calls sync.WaitGroup
	for _, contact := range contacts {
		calls.Go(func() { g.greet(ctx, dial, contact) })
	}
	calls.Wait()
}

// greet opens a connection only to exchange greetings.
func (g *Greeter) greet(ctx context.Context, dial DialFunc, contact string) {
	c, err := dial(ctx, contact, port.Raft)
	if err != nil {
		g.Logger.Debug("cannot connect to member to exchange greetings", "member", contact, "error", err)
		return
	}
	defer c.Close()
	end, _ := ctx.Deadline()
	_ = c.SetDeadline(end) // the conversation fails if the connection is closed
	if err := g.Dialled(c); err != nil {
		g.Logger.Debug("greeting failed", "member", contact, "error", err)
	}
}

// Accept returns an error if this member must not exchange content or requests with another
// one. Content that a clone of a member has stored must not count as stored.
func (g *Greeter) Accept(id mail.MemberID) error {
	if g.State.Settings().Boundary.Boundary == "" {
		return nil // a new member, which has nothing to compare
	}
	if id == g.Identity.ID {
		return errors.New("this member reached itself or its own clone at another member's address")
	}

	if err := g.checkPeer(id); err == nil {
		return nil
	}
	// The two members have not greeted each other yet, or the last answer came from a clone.
	g.greetAll(context.Background(), g.Addresses.Dial, id.Contact(g.Addresses.recorded(id)))
	return g.checkPeer(id)
}

// checkPeer returns why the last conversation with a member does not allow an exchange with it, or nil.
func (g *Greeter) checkPeer(id mail.MemberID) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	p, ok := g.peers[id]
	switch {
	case !ok:
		return errors.New("the two members have not compared their histories yet")
	case g.condition.kind == waiting:
		return errors.New("this member is waiting for an administrator: " + g.condition.reason)
	case p.refused != "":
		return errors.New(p.refused)
	case p.denies != "":
		return errors.New(p.denies)
	}
	return nil
}
