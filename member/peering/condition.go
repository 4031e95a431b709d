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

// condition says whether this member takes part in its boundary. The member concludes it from the greetings of the
// others, because it cannot notice by itself that its disk was restored from an old image, or that the boundary
// has continued without it. The condition is stored in the data directory, so that a restart does not end it.
type condition struct {
	kind   kind
	reason string
}

// kind is ordered by severity. review only changes to a more severe kind.
type kind int

const (
	normal kind = iota
	// setBack means that the disk was set back to an older image. The member receives entries,
	// but does not vote until it has caught up. See vote.go.
	setBack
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
	if text, ok := id.Mark(datadir.MarkSetBack); ok {
		return condition{kind: setBack, reason: text}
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

// decide returns the condition that follows from what other members have said recently.
//
// Any peer may be a clone, or may lie. So while this member is part of a working majority, the word of one peer
// changes nothing. Otherwise one peer is enough to stop its votes, because these votes could undo committed entries.
// This data directory becomes unusable only if a majority of the voters denies it, and each of them has a quorum.
func decide(self member, peers map[mail.MemberID]peer) condition {
	var denials, witnesses []string
	for _, id := range self.voters {
		if p := peers[id]; id != self.id && p.denies != "" && p.Serving {
			denials = append(denials, p.name+": "+p.denies)
		}
	}
	if len(denials) > len(self.voters)/2 {
		reason := "the other members continue without this data directory (" + strings.Join(denials, "; ") + ")"
		return condition{kind: unusable, reason: reason}
	}

	majorityWorks := self.served || slices.ContainsFunc(self.voters, func(id mail.MemberID) bool {
		p := peers[id]
		return p.Served && p.Generation == self.generation && p.agrees()
	})

	rivals := 0
	for _, p := range peers {
		if p.isRival(self.generation) {
			rivals++
		}
		if p.wasRecovered(self.generation) && (!majorityWorks || rivals > 1) {
			return condition{kind: waiting, reason: "the boundary was recovered on " + p.name + " without this member"}
		}
		// A member gets a lease only after it has applied all that the leader has, so it has forgotten nothing.
		if p.knowsMore && !self.served {
			witnesses = append(witnesses, p.name)
		}
	}

	if len(witnesses) > 0 {
		slices.Sort(witnesses)
		reason := "its disk was set back to an older image, as " + strings.Join(witnesses, " and ") + " can tell"
		return condition{kind: setBack, reason: reason}
	}
	return condition{}
}

// remember records a conversation and acts on the condition that follows.
func (g *Greeter) remember(id mail.MemberID, p peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.refused != "" && p.refused != g.peers[id].refused {
		g.Logger.Warn("a member is refused", "member", p.name, "address", p.Address, "reason", p.refused)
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

	next := decide(self, recent)
	// Whether the majority works is known only when all voters were asked.
	if next.kind > g.condition.kind && (g.greeted || next.kind != waiting) {
		g.enter(next)
	}
}

// greetingLife is for how long the greeting of another member counts.
const greetingLife = 15 * time.Second

func (p peer) isRecent() bool { return time.Since(p.at) < greetingLife }

// enter changes the condition. The caller must hold mu.
func (g *Greeter) enter(next condition) {
	if next.kind != setBack {
		next.reason += "; this data directory has " + g.countUndelivered()
	}
	g.condition = next

	var err error
	switch next.kind {
	case unusable:
		g.Fatal(g.Identity.MarkUnusable(fmt.Errorf("%s: %w", next.reason, datadir.ErrUnusable)))
		return
	case waiting:
		g.Logger.Error("this member waits for an operator", "reason", next.reason,
			"help", "stop this member, then list its undelivered messages with: "+
				mail.ShellCommand("mailraft salvage", g.Identity.DataDir()))
		err = g.Identity.SetMark(datadir.MarkWaiting, next.reason)
	case setBack:
		g.wasSetBack = true
		g.Logger.Warn("this member does not vote until it has caught up", "reason", next.reason)
		err = g.Identity.SetMark(datadir.MarkSetBack, next.reason)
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
	surveyInterval = time.Second
	surveyTime     = 2 * time.Second
)

// Run greets all voters once, so that this member can vote. Later it greets them while
// there is no leader, while this member does not vote, and while it continues alone after a
// recovery. It returns when ctx ends.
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

// needsAnswers reports whether this member must greet the voters although it knows a leader.
func (g *Greeter) needsAnswers() bool {
	b := &g.State.Settings().Boundary
	isAlone := b.Recovery != nil && len(b.Voters) == 1
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.greeted || isAlone || g.condition.kind != normal
}

// survey greets all other voters at the same time.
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
	// A member that has healed itself applies the log from its beginning, and meanwhile knows the voters of long ago.
	if g.condition.kind == setBack && applied >= g.healing.Index {
		g.reviewVotes(voters, began, own)
	}
}

// greetRivals greets the voters that a rival has named, so that a second one can confirm that its boundary
// works. This member may not know these voters, because they have joined after the recovery.
func (g *Greeter) greetRivals(ctx context.Context) {
	generation := g.State.Settings().Boundary.Generation
	var addrs []string
	g.mu.Lock()
	for _, p := range g.peers {
		if p.isRival(generation) && p.isRecent() && g.condition.kind < waiting {
			addrs = append(addrs, p.OtherVoters...)
		}
	}
	g.mu.Unlock()
	g.greetAll(ctx, g.Addresses.dial, addrs...)
}

const (
	restartTime = 30 * time.Second // a member that was down for longer may have another disk
	patience    = time.Minute      // how long such a member waits for the others
)

// hasAsked reports whether enough voters have answered since began, so that one of them knows
// every committed entry that this member may have forgotten. A member that was down for a short
// time only does not wait for members that are down, and no member waits for ever. The caller
// must hold mu.
func (g *Greeter) hasAsked(voters []mail.MemberID, began time.Time, own greeting) bool {
	answers := 0
	for _, id := range voters {
		// A voter that is down according to the state counts only if it answers, because its disk may
		// be newer than this state.
		if p, ok := g.peers[id]; ok && !p.at.Before(began) {
			answers++
		}
	}

	isOnlyVoter := len(g.State.Settings().Boundary.Voters) < 2
	hasEnoughAnswers := answers >= len(voters)-len(voters)/2
	// The log knows better when this member was last running, because an idle member rarely syncs its state.
	var logTime mail.Time
	if _, last := g.readLastEntry(); last.Type == raft.LogCommand {
		_, logTime, _, _ = command.Header(last.Data) // zero if the log is empty
	}
	wasDownBriefly := g.started.Sub(max(own.Time, logTime).Std()).Abs() < restartTime
	return isOnlyVoter || hasEnoughAnswers || wasDownBriefly || time.Since(g.started) > patience
}

// Abstains reports whether another member does not vote now, because its disk was set back or it
// waits for an operator. If too many disks were set back, their members vote all the same.
func (g *Greeter) Abstains(id mail.MemberID) bool {
	voters, _ := lastVoters(&g.State.Settings().Boundary, g.Identity.ID)
	g.mu.Lock()
	defer g.mu.Unlock()

	remembering := len(voters) // voters that have forgotten nothing
	if g.condition.kind == setBack {
		remembering--
	}
	for _, p := range g.peers {
		if p.SetBack && p.agrees() && p.isRecent() {
			remembering--
		}
	}

	p := g.peers[id]
	abstains := p.waits != "" || p.SetBack && remembering > len(voters)/2
	return abstains && p.isRecent()
}

// MayMove reports whether this member may record a new address in the state. A clone that was
// started elsewhere while the original restarts must not do that before the original is back.
func (g *Greeter) MayMove() bool {
	const returnTime = 5 * time.Minute
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.wasSetBack || time.Since(g.started) > returnTime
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
		g.Logger.Debug("cannot greet a member", "member", contact, "error", err)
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
		return errors.New("this member has reached itself, or a clone of itself, at the address of another member")
	}

	if err := g.checkPeer(id); err == nil {
		return nil
	}
	// The two members have not greeted each other yet, or the last answer came from a clone.
	g.greetAll(context.Background(), g.Addresses.Dial, id.Contact(g.Addresses.recorded(id)))
	return g.checkPeer(id)
}

func (g *Greeter) checkPeer(id mail.MemberID) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	p, ok := g.peers[id]
	switch {
	case !ok:
		return errors.New("the two members have not compared their histories yet")
	case g.condition.kind == waiting:
		return errors.New("this member waits for an operator: " + g.condition.reason)
	case p.refused != "":
		return errors.New(p.refused)
	case p.denies != "":
		return errors.New(p.denies)
	}
	return nil
}
