package peering

import (
	"cmp"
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
	"mailraft/internal/phrase"
	"mailraft/member/datadir"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/raft"
)

// A member can't tell on its own that its disk was restored from an old image,
// or that the cluster has continued without it. To find out, it runs a survey,
// in which it exchanges greetings with every other voter (see greeter.go).
// Whichever side starts it, a handshake normally ends in recordPeer, which
// stores the other member's greeting and both verdicts as a peer. This file
// runs the surveys and derives the member's condition from the peers. It uses
// these terms:
//
//   - A member is rolled back if it has lost log entries. Otherwise it's
//     intact.
//   - A clone is a second process running on a copy of a member's disk.
//   - A denial is one member's statement that another doesn't belong to its
//     cluster. In a peer, theirDenial is aimed at us and ourDenial at the peer.
//     The two members are mutually accepted if both are empty.
//   - A peer says that the cluster was recovered without us by denying us from
//     a later generation.
//   - A rival is a peer that says so, and that also holds a lease in a cluster
//     with several voters. A lone voter's lease doesn't count, since it's a
//     majority by itself.

// condition describes whether this member's participation in the cluster is
// restricted, and why. It's persisted in the data directory so that a restart
// doesn't clear it.
type condition struct {
	kind   kind
	reason string
}

// kind values are in order of increasing severity. updateCondition only ever
// moves to a more severe one. A rolled-back member returns to normal through
// resumeVoting, in vote.go.
type kind int

const (
	normal kind = iota
	// rolledBack means that the member has lost log entries. It receives
	// entries, but doesn't vote until it has caught up. See vote.go.
	rolledBack
	// waiting means that the cluster was recovered without this member. It
	// doesn't connect to other members until an administrator intervenes.
	waiting
	// unusable means that a majority of the voters have continued without this
	// data directory. The member exits.
	unusable
)

// Restriction returns the reason why this member isn't voting or connecting to
// other members, or "" if its condition is normal. waits reports whether it's
// waiting for an administrator, rather than catching up after a rollback.
func (g *Greeter) Restriction() (reason string, waits bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.condition.reason, g.condition.kind == waiting
}

// readCondition loads the condition that enterCondition saved as a mark. It
// ignores the mark for unusable, since a member that has that one can't start.
func readCondition(id *datadir.Identity) condition {
	if text, ok := id.Mark(datadir.MarkWaitingForAdmin); ok {
		return condition{kind: waiting, reason: text}
	}
	if text, ok := id.Mark(datadir.MarkRolledBack); ok {
		return condition{kind: rolledBack, reason: text}
	}
	return condition{}
}

// localMember is decideCondition's view of this member.
type localMember struct {
	id               mail.MemberID
	generation       uint64
	hadLeaseRecently bool            // held a lease in the last two minutes
	voters           []mail.MemberID // from the latest known configuration; see lastVoters
	isAlone          bool            // is the only voter, though voters may list those from before a recovery
}

// decideCondition returns the condition implied by recent greetings from peers.
//
// It has to balance two risks. If this member continues when it shouldn't, it
// could undo committed entries or cause a split brain. On the other hand, any
// peer could be a clone or be lying, and must not be able to stop a working
// majority. A member of a working majority therefore never acts on the word of
// a single peer.
func decideCondition(self localMember, peers map[mail.MemberID]peer) condition {
	// Check whether the cluster has continued without this data directory. A
	// denial proves nothing in itself, since the peer could be the clone. We
	// only count denials from voters that hold a lease, and those must make up
	// a majority of all the voters.
	var denials []string
	for _, id := range self.voters {
		p := peers[id]
		deniesWithQuorum := p.theirDenial != "" && p.HasLease
		if id != self.id && deniesWithQuorum {
			denials = append(denials, p.name+": "+p.theirDenial)
		}
	}
	if len(denials) <= len(self.voters)/2 {
		denials = denialsFromLargerCluster(self, peers)
	}
	if len(denials) > 0 {
		reason := "the other members have continued without this data directory (" + strings.Join(denials, "; ") + ")"
		return condition{kind: unusable, reason: reason + "; " + datadir.NewestMailWarning}
	}

	// Check whether the cluster was recovered without this member, in which
	// case the old members must not form a second cluster. Any peer's word is
	// enough, unless our own majority is working. The peer could then just be a
	// copy used in a recovery drill, so we require two rivals. In any iteration
	// order, the loop returns when it reaches the second one.
	majorityWorks := self.hadLeaseRecently || slices.ContainsFunc(self.voters, func(id mail.MemberID) bool {
		p := peers[id]
		inSameCluster := p.Generation == self.generation && p.mutuallyAccepted()
		return inSameCluster && p.HadLeaseRecently
	})
	rivals := 0
	for _, p := range peers {
		if p.isRival(self.generation) {
			rivals++
		}
		isBelieved := !majorityWorks || rivals > 1
		if p.saysRecoveredWithoutUs(self.generation) && isBelieved {
			return condition{kind: waiting, reason: "the cluster was recovered on " + p.name + " without this member"}
		}
	}

	// Check whether this member has lost log entries. Its vote could elect a
	// leader that's missing them, so one peer's report is enough to stop it
	// from voting. A member that recently held a lease can't have lost any,
	// because it needed all the leader's entries to get the lease.
	var reporters []string
	for _, p := range peers {
		if p.saysWeRolledBack && !self.hadLeaseRecently {
			reporters = append(reporters, p.name)
		}
	}
	if len(reporters) > 0 {
		slices.Sort(reporters)
		reason := "its disk was rolled back to an older image, according to " + strings.Join(reporters, " and ")
		return condition{kind: rolledBack, reason: reason}
	}

	return condition{}
}

// denialsFromLargerCluster returns the denials from peers that continue without
// this member, if they outnumber all of its voters, and nil otherwise. That
// happens if its disk image dates from before the cluster grew, so that it
// doesn't know those peers and has a majority without them.
func denialsFromLargerCluster(self localMember, peers map[mail.MemberID]peer) (denials []string) {
	for id, p := range peers {
		if id != self.id && p.continuesWithoutUs(self.generation) {
			denials = append(denials, p.name+": "+p.theirDenial)
		}
	}
	isOutnumbered := self.isAlone || len(denials) > len(self.voters)
	if len(denials) < 2 || !isOutnumbered {
		return nil
	}
	slices.Sort(denials)
	return denials
}

// recordPeer stores the result of a handshake with member id and updates the condition.
func (g *Greeter) recordPeer(id mail.MemberID, p peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.ourDenial != "" && p.ourDenial != g.peers[id].ourDenial {
		g.Logger.Warn("member rejected", "member", p.name, "address", p.Address, "reason", p.ourDenial)
	}
	p.toldOfRemovalAt = cmp.Or(g.peers[id].toldOfRemovalAt, p.toldOfRemovalAt)
	g.peers[id] = p
	g.updateCondition()
}

// updateCondition reevaluates the condition from recent greetings, and switches
// to the result if it's more severe. g.mu must be held.
func (g *Greeter) updateCondition() {
	b := &g.State.Settings().Boundary
	self := localMember{id: g.Identity.ID, generation: b.Generation, hadLeaseRecently: g.hadLeaseRecently()}
	self.voters, _ = lastVoters(b, self.id)
	self.isAlone = len(b.Voters) == 1

	recent := map[mail.MemberID]peer{}
	for id, p := range g.peers {
		if p.isRecent() {
			recent[id] = p
		}
	}

	// Only an administrator can clear the waiting condition, so don't enter it
	// until the startup check (see startupCheckPassed) has shown whether our
	// own majority is working. Any rollback that this leaves unhandled can wait
	// too, since we don't vote until then.
	next := decideCondition(self, recent)
	isPremature := next.kind == waiting && !g.startupChecked
	if next.kind > g.condition.kind && !isPremature {
		g.enterCondition(next)
	}
}

// greetingTTL is how long a greeting counts as evidence of a peer's current
// state. A restricted member keeps running surveys, so its greeting stays
// recent.
const greetingTTL = 15 * time.Second

func (p peer) isRecent() bool { return time.Since(p.greetedAt) < greetingTTL }

// enterCondition switches to next and persists it. If the data directory is
// unusable, it exits. Otherwise it closes all connections to other members,
// which also forces a leader to step down. A rolled-back member can reconnect
// to catch up, but a waiting one fails every handshake. g.mu must be held.
func (g *Greeter) enterCondition(next condition) {
	// A waiting or unusable member must not deliver its mail, so tell the
	// administrator how much there may be to salvage.
	if next.kind != rolledBack {
		if n := g.node.Load(); n != nil {
			(*n).Lease().Revoke()
		}
		next.reason += "; this data directory has " + g.describeUndelivered()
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
				phrase.ShellCommand("mailraft salvage", g.Identity.DataDir()))
		err = g.Identity.SetMark(datadir.MarkWaitingForAdmin, next.reason)
	case rolledBack:
		g.wasRolledBack = true
		g.Logger.Warn("this member will not vote until it has caught up", "reason", next.reason)
		// The report tells the cluster that our disk was reverted. Run commits
		// it once there's a leader.
		err = errors.Join(g.saveRevertReport(), g.Identity.SetMark(datadir.MarkRolledBack, next.reason))
	}

	if err != nil {
		g.Fatal(err) // without the mark, we would vote after a restart
	}
	go g.Isolate()
}

// maxUndelivered bounds the time that describeUndelivered spends counting.
const maxUndelivered = 1_000_000

// describeUndelivered returns a phrase such as "3 undelivered messages", based
// on this member's state.
func (g *Greeter) describeUndelivered() string {
	v := g.State.View()
	defer v.Close()
	n := v.CountActive(maxUndelivered)
	if n == maxUndelivered {
		return fmt.Sprintf("at least %d undelivered messages", n)
	}
	return english.Plural(int(n), "undelivered message", "")
}

// lastVoters returns all the voters in the latest applied Raft configuration,
// and the contacts (ID@ADDRESS) of those other than self. The result matches
// b.Voters unless self is running alone after a recovery. In that case
// lastVoters uses the pre-recovery configuration, because those voters may
// still have a quorum.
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
	peerTimeout    = 2 * time.Second // how long to wait for other members, as in a survey
)

// Run greets the other voters at startup, which is required before this member
// can vote. After that, it keeps greeting them while there's no leader, the
// member's condition isn't normal, or it's running alone after a recovery.
// Whenever there's a leader, it commits any pending reports of a reverted disk
// or lost mail. It returns when ctx is canceled.
func (g *Greeter) Run(ctx context.Context, n Node) {
	g.node.Store(&n)
	for {
		if n.Lease().Valid() {
			g.lastLeaseSinceStart.Store(int64(time.Since(g.started)))
		}

		leader, _ := n.Leader()
		if leader == 0 || g.needsSurvey() {
			g.survey(ctx)
		}
		g.greetRivals(ctx)

		if leader != 0 {
			g.commitRevertReport(ctx)
			g.commitPossibleLoss(ctx) // has a short timeout, since other members may need our greetings to vote
		}

		if !await.Sleep(ctx, surveyInterval) {
			return
		}
	}
}

// hasLease reports whether this member holds a lease, and is therefore part of
// a working majority.
func (g *Greeter) hasLease() bool {
	n := g.node.Load()
	return n != nil && (*n).Lease().Valid()
}

// hadLeaseRecently reports whether this process has held a lease in the last
// two minutes. That's long enough to cover losing the quorum while another
// member restarts.
func (g *Greeter) hadLeaseRecently() bool {
	if g.hasLease() {
		return true
	}
	at := time.Duration(g.lastLeaseSinceStart.Load())
	return at > 0 && time.Since(g.started)-at < 2*time.Minute
}

// needsSurvey reports whether this member should greet the voters even though
// it has a leader.
func (g *Greeter) needsSurvey() bool {
	b := &g.State.Settings().Boundary
	isAlone := b.Recovery != nil && len(b.Voters) == 1 // the former voters can tell us if the recovery was a mistake

	g.mu.Lock()
	defer g.mu.Unlock()
	isRestricted := !g.startupChecked || g.condition.kind != normal
	return isRestricted || isAlone
}

// survey greets all the other voters concurrently, then updates the member's
// condition and whether it can vote.
func (g *Greeter) survey(ctx context.Context) {
	surveyStart := time.Now()
	applied, _ := g.State.Applied() // read first, so that the voters are at least this recent
	voters, contacts := lastVoters(&g.State.Settings().Boundary, g.Identity.ID)
	if len(voters) == 1 { // the configuration file may know of members that joined after our disk image was taken
		contacts = slices.DeleteFunc(append(contacts, g.Addresses.configuredPeers...), g.isOwnAddress)
	}
	g.greetAll(ctx, g.Addresses.Dial, contacts...)

	own := g.newGreeting()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.startupChecked = g.startupChecked || g.startupCheckPassed(voters, surveyStart, own)
	g.updateCondition()
	g.resumeVotingIfHealed()

	// A member that has healed replays the log from the beginning. Until it
	// reaches healing.Index, its list of voters may be out of date, so their
	// responses mustn't allow it to vote.
	if g.condition.kind == rolledBack && applied >= g.healing.Index {
		g.updateVoteRule(voters, surveyStart, own)
	}
}

// greetRivals greets the voters listed by each rival. While our own majority is
// working, decideCondition only believes in a recovery that two rivals confirm.
// We may have no other way to find the second one, since it joined after the
// recovery. The same goes for the voters of a cluster that has outgrown ours.
// Peers list plain addresses without member IDs, so we dial them with dialAddr.
func (g *Greeter) greetRivals(ctx context.Context) {
	b := &g.State.Settings().Boundary
	var addrs []string
	g.mu.Lock()
	isParticipating := g.condition.kind < waiting
	for _, p := range g.peers {
		hasOutgrownUs := p.continuesWithoutUs(b.Generation) && len(p.OtherVoters) > len(b.Voters)
		if isParticipating && p.isRecent() && (p.isRival(b.Generation) || hasOutgrownUs) {
			addrs = append(addrs, p.OtherVoters...)
		}
	}
	g.mu.Unlock()

	g.greetAll(ctx, g.Addresses.dialAddr, slices.DeleteFunc(addrs, g.isOwnAddress)...)
}

func (g *Greeter) isOwnAddress(addr string) bool { return addr == g.Identity.Addr }

const (
	maxQuickRestart = 30 * time.Second // after this much downtime, the disk may have been swapped
	maxStartupWait  = time.Minute      // how long to wait for other voters in that case
	soleVoterWait   = 5 * time.Second  // the same for a sole voter, whose disk image may predate the others
)

// startupCheckPassed reports whether this member has heard from enough voters,
// or waited long enough, to start voting. Its disk may have been rolled back
// while it was down, and only the other voters would know.
//
// voters includes this member, which the survey doesn't greet. Only responses
// received since surveyStart are counted. own is this member's greeting. g.mu
// must be held.
func (g *Greeter) startupCheckPassed(voters []mail.MemberID, surveyStart time.Time, own greeting) bool {
	responses := 0
	for _, id := range voters {
		// Any response counts, even a denial, since it's updateCondition that
		// acts on the verdicts. Don't make an exception for voters that our
		// state lists as down, because their disks may be newer than our state.
		if p, ok := g.peers[id]; ok && !p.greetedAt.Before(surveyStart) {
			responses++
		}
	}

	// Estimate the downtime from the last entry applied to the state
	// (own.AppliedTime) or the last one in the log, whichever is later. After a
	// crash, an idle member's state can be a minute behind its log. With Abs, a
	// clock that has been set far back also counts as a long downtime.
	var logTime mail.Time
	if _, last := g.readLastEntry(); last.Type == raft.LogCommand {
		_, logTime, _, _ = command.ParseHeader(last.Data) // zero if the log is empty
	}
	downTime := g.started.Sub(max(own.AppliedTime, logTime).Std()).Abs()

	switch current := len(g.State.Settings().Boundary.Voters); {
	case current == 0:
		return true // we have no state yet
	case current == 1: // though voters may list those from before a recovery
		// If the cluster has grown, give its leader time to reconnect to us.
		return downTime < maxQuickRestart || time.Since(g.started) > soleVoterWait
	case overlapsEveryMajority(responses, len(voters)):
		return true // every committed entry is on at least one respondent
	case downTime < maxQuickRestart:
		return true // a swapped disk is unlikely, so don't wait for voters that are down
	default:
		// Give up eventually, or a cluster whose other members are permanently
		// lost would never start.
		return time.Since(g.started) > maxStartupWait
	}
}

// overlapsEveryMajority reports whether any set of n voters must intersect
// every majority, given the total number of voters. For example, that takes 2
// of 3 voters, 2 of 4, or 3 of 5.
func overlapsEveryMajority(n, voters int) bool { return n >= voters-voters/2 }

// Abstains reports whether a recent greeting shows that member id isn't voting,
// because it's rolled back or waiting for an administrator. The leader uses
// this, for example, to avoid handing leadership to that member. A rolled-back
// member isn't considered to abstain if there are too few intact voters to
// elect a leader without it.
func (g *Greeter) Abstains(id mail.MemberID) bool {
	voters, _ := lastVoters(&g.State.Settings().Boundary, g.Identity.ID)
	g.mu.Lock()
	defer g.mu.Unlock()

	intact := len(voters)
	for _, voter := range voters {
		p := g.peers[voter]
		isRolledBack := p.mutuallyAccepted() && p.isRecent() && p.RolledBack
		if voter == g.Identity.ID {
			isRolledBack = g.condition.kind == rolledBack
		}
		if isRolledBack {
			intact--
		}
	}

	switch p := g.peers[id]; {
	case !p.isRecent():
		return false
	case p.waitReason != "":
		return true
	default:
		canElectWithoutIt := intact > len(voters)/2
		return p.RolledBack && canElectWithoutIt
	}
}

// CanChangeAddress reports whether this member may record a new address in the
// state. A member that has been in the rolledBack condition at any time since
// it started has to wait until five minutes after startup, even if it has
// caught up. It could be a clone that was started at another address while the
// original was restarting, and the original needs time to come back.
func (g *Greeter) CanChangeAddress() bool {
	const gracePeriod = 5 * time.Minute
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.wasRolledBack || time.Since(g.started) > gracePeriod
}

// greetAll greets contacts concurrently, waiting up to peerTimeout.
func (g *Greeter) greetAll(ctx context.Context, dial DialFunc, contacts ...string) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var calls sync.WaitGroup
	for _, contact := range contacts {
		calls.Go(func() { g.greet(ctx, dial, contact) })
	}
	calls.Wait()
}

// greet connects to contact, performs the handshake and disconnects. The
// handshake (Dialled) records its result in g.peers. ctx must have a deadline.
func (g *Greeter) greet(ctx context.Context, dial DialFunc, contact string) {
	c, err := dial(ctx, contact, port.Raft)
	if err != nil {
		g.Logger.Debug("cannot connect to member to exchange greetings", "member", contact, "error", err)
		return
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	_ = c.SetDeadline(deadline) // if the connection is closed, the handshake will fail
	if err := g.Dialled(c); err != nil {
		g.Logger.Debug("greeting failed", "member", contact, "error", err)
	}
}

// CheckPeerAllowed returns an error if this member must not exchange content or
// requests with member id. Otherwise, a clone could be counted among the
// members that store a message. If the last handshake is missing or failed,
// CheckPeerAllowed blocks while it tries a new one.
func (g *Greeter) CheckPeerAllowed(id mail.MemberID) error {
	if g.State.Settings().Boundary.Boundary == "" {
		return nil // no cluster ID yet, so we're new and have no history to compare
	}
	if id == g.Identity.ID {
		return errors.New("this member reached itself or its own clone at another member's address")
	}

	if err := g.checkLastHandshake(id); err == nil {
		return nil
	}
	// Either we haven't greeted this member yet, or the last response may have
	// come from a clone.
	g.greetAll(context.Background(), g.Addresses.Dial, id.Contact(g.Addresses.addressInState(id)))
	return g.checkLastHandshake(id)
}

// checkLastHandshake returns an error unless both sides accepted each other in
// our last handshake with member id, however long ago, and we aren't waiting
// for an administrator.
func (g *Greeter) checkLastHandshake(id mail.MemberID) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	p, ok := g.peers[id]
	switch {
	case !ok:
		return errors.New("the two members have not compared their histories yet")
	case g.condition.kind == waiting:
		return errors.New("this member is waiting for an administrator: " + g.condition.reason)
	case p.ourDenial != "":
		return errors.New(p.ourDenial)
	case p.theirDenial != "":
		return errors.New(p.theirDenial)
	}
	return nil
}
