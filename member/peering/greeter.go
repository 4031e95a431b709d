package peering

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Config holds a Greeter's dependencies.
type Config struct {
	Identity  *datadir.Identity
	Addresses *Addresses
	State     *fsm.FSM
	Log       RaftLog
	Isolate   func()      // closes all connections to other members
	Fatal     func(error) // terminates the process
	// ReportMajorityRollback records in the replicated state that mail accepted
	// after from may have been lost.
	ReportMajorityRollback func(ctx context.Context, from mail.Time) error
	// ReportRevert records in the replicated state that this member's disk was
	// reverted to a snapshot. It may be nil.
	ReportRevert func(context.Context, command.Rollback) error
	Logger       hclog.Logger
}

// RaftLog provides read access to this member's Raft log and stable store.
type RaftLog interface {
	LastIndex() (uint64, error)
	GetLog(index uint64, l *raft.Log) error
	GetUint64(key []byte) (uint64, error)
}

// Node provides the status of this member's Raft node.
type Node interface {
	Leader() (mail.MemberID, string) // zero if there's no leader
	Lease() *cluster.Lease
}

// Greeter protects the cluster from members whose disks have been rolled back
// to an old image or cloned. Such a member may have lost entries, or have a
// divergent history with different entries at the same log indexes.
//
// Every Raft connection starts with a three-way handshake:
//
//  1. The dialer sends a greeting that describes its log and state.
//  2. The listener responds with its own greeting and a verdict, which either
//     accepts the dialer or denies that it belongs to the cluster.
//  3. The dialer sends its verdict.
//
// Histories are compared term by term. The first command of each term holds a
// random nonce, which tells it apart from a term with the same number in a
// cloned cluster. The replicated state records each term's first index and
// nonce, and a greeting includes the latest of those records.
//
// The messages are defined in greeting.go, and condition.go acts on the
// results. A Greeter is safe for concurrent use.
type Greeter struct {
	Config
	processID           [16]byte // random ID that distinguishes this process from a clone
	started             time.Time
	node                atomic.Pointer[Node] // nil until Run is called
	lastLeaseSinceStart atomic.Int64         // when we last held a lease, in nanoseconds since started; zero if never

	mu     sync.Mutex
	peers  map[mail.MemberID]peer // result of the last handshake with each member
	clones map[clone]time.Time    // when each clone was last rejected

	// startupChecked is set once this process has heard from enough voters; see
	// startupCheckPassed.
	//
	// Invariant: the member doesn't vote until then, because its disk may have
	// been rolled back without its knowledge.
	startupChecked bool
	condition      condition // normal, rolled back, waiting for an administrator, or unusable
	votes          voteRule  // for whom we can vote while rolled back
	wasRolledBack  bool      // rolled back at any point during this process's lifetime
	// healing describes the last time that a corrupt log and state were
	// discarded (see heal.go), as of startup. It's zero if they never were.
	healing     datadir.Healing
	missingFrom mail.Time // mail accepted after this time may have been lost; zero once reported (rollback.go)

	hasUnreportedRevert bool // the report in datadir.MarkUnreportedRollback has yet to be committed (revert.go)
}

// peer is the result of a handshake with another member.
type peer struct {
	greeting
	greetedAt   time.Time // time of the handshake
	name        string
	theirDenial string // why the peer rejects us, or empty
	ourDenial   string // why we reject the peer, or empty
	waitReason  string // why the peer is waiting for an administrator, or empty
	// saysWeRolledBack is set if the peer shares our history and knows that our
	// log used to be longer, which means that our disk was rolled back.
	saysWeRolledBack bool
	// isSuspect is set if the peer could be an attacker. Either it was removed
	// or replaced, or it's unknown and its certificate may have been signed with
	// the CA key on a stolen or discarded disk.
	isSuspect bool
	isFormer  bool // the peer was removed, replaced or lost in a recovery
	// toldOfRemovalAt is the time of the first handshake after an administrator
	// removed the peer. It's zero for other peers.
	toldOfRemovalAt time.Time
}

// saysRecoveredWithoutUs reports whether the peer claims that the cluster was
// recovered without this member, by denying us from a later generation. The
// argument is our own generation. Claims from suspect peers are ignored.
func (p peer) saysRecoveredWithoutUs(generation uint64) bool {
	claimsRecovery := p.theirDenial != "" && p.Generation > generation
	return claimsRecovery && !p.isSuspect
}

// isRival reports whether the peer claims to be in a cluster that was recovered
// without us, and now has multiple voters and a quorum. The argument is our own
// generation.
func (p peer) isRival(generation uint64) bool {
	hasMultiVoterQuorum := p.HasLease && len(p.OtherVoters) > 0
	return p.saysRecoveredWithoutUs(generation) && hasMultiVoterQuorum
}

// continuesWithoutUs reports whether the peer denies us from a working cluster
// that has multiple voters. The argument is our own generation, which is later
// than the peer's if we were recovered by mistake.
func (p peer) continuesWithoutUs(generation uint64) bool {
	hasMultiVoterQuorum := p.HasLease && len(p.OtherVoters) > 0
	return p.theirDenial != "" && p.Generation <= generation && hasMultiVoterQuorum && !p.isSuspect
}

func (p peer) mutuallyAccepted() bool { return p.theirDenial == "" && p.ourDenial == "" }

// New returns a Greeter, restoring any condition saved in the data directory.
// The member can't vote until [Greeter.Run] has checked with the other voters.
func New(c Config) *Greeter {
	g := &Greeter{Config: c, started: time.Now(), peers: map[mail.MemberID]peer{}, clones: map[clone]time.Time{}}
	_, _ = rand.Read(g.processID[:])
	g.condition = readCondition(c.Identity)
	g.missingFrom = readPossibleLoss(c.Identity)
	_, g.hasUnreportedRevert = c.Identity.Mark(datadir.MarkUnreportedRollback)
	g.wasRolledBack = g.condition.kind == rolledBack
	g.healing, _ = c.Identity.LastHealing() // startup has already failed if this record is corrupt
	return g
}

// errQueryOnly closes a connection whose dialer only wanted our greeting. See
// queryGreeting.
var errQueryOnly = errors.New("peer only requested a greeting")

// Dialled performs the handshake on an outgoing connection, and returns an
// error if the connection must not be used. It implements transport.Greeter.
func (g *Greeter) Dialled(c net.Conn) error {
	who := identityOf(c)
	theirs, err := exchange(c, g.newGreeting())
	if err != nil {
		return err
	}

	mine := g.evaluatePeer(who, &theirs.Greeting)
	if err := sendMessage(c, mine); err != nil {
		return err
	}
	return g.finishHandshake(c, theirs.Greeting, mine, theirs.Verdict, false /* isIncoming */)
}

// exchange sends our greeting and reads the listener's response.
func exchange(c net.Conn, own greeting) (theirs response, err error) {
	if err := sendMessage(c, own); err != nil {
		return theirs, err
	}
	return theirs, readMessage(c, &theirs)
}

// Accepted performs the handshake on an incoming connection, and returns an
// error if the connection must not be used. It implements transport.Greeter.
func (g *Greeter) Accepted(c net.Conn) error {
	who := identityOf(c)
	var theirs greeting
	if err := readMessage(c, &theirs); err != nil {
		return err
	}

	// Don't let two processes act as the same member. Queries skip the clone
	// check, since no Raft connection follows them.
	mine := g.evaluatePeer(who, &theirs)
	isClone := false
	if !theirs.QueryOnly {
		if addr := g.findOriginal(who, &theirs); addr != "" {
			isClone = true
			mine.DenialReason = fmt.Sprintf("%s is already running at %s", who.Name, addr)
		}
	}

	if err := sendMessage(c, response{Greeting: g.newGreeting(), Verdict: mine}); err != nil {
		return err
	}
	switch {
	case theirs.QueryOnly:
		return errQueryOnly
	case isClone:
		return g.rejectClone(who, c, mine.DenialReason)
	}

	var theirVerdict verdict
	if err := readMessage(c, &theirVerdict); err != nil {
		return err
	}
	return g.finishHandshake(c, theirs, mine, theirVerdict, true /* isIncoming */)
}

// newGreeting returns a greeting that describes this member. g.mu must not be
// held.
//
// It reads the end of the log before the state. Installing a snapshot updates
// the state and then empties the log, so the opposite order could miss the
// entries in both.
func (g *Greeter) newGreeting() greeting {
	own := greeting{sender: g.Identity.ID, ProcessID: g.processID, Address: g.Identity.Addr, HadLeaseRecently: g.hadLeaseRecently()}

	term, err := g.Log.GetUint64([]byte("CurrentTerm"))
	if err != nil && err.Error() != "not found" { // package raft also detects a missing key by this text
		g.Logger.Error("cannot read the current term", "error", err)
		term = math.MaxUint64 // peers need the highest term we could have voted in, so overestimate it
	}
	own.Term = term

	last, lastEntry := g.readLastEntry()

	v := g.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	applied := v.Applied()
	own.Generation = b.Generation
	for _, id := range b.Voters {
		if id != g.Identity.ID {
			own.OtherVoters = append(own.OtherVoters, g.Addresses.addressInState(id))
		}
	}
	own.History = v.Position()
	if lastEntry.Term > own.History.Last.Term { // the log has terms that haven't been applied yet
		own.Unapplied = g.readUnappliedTerms(own.History, last)
	}
	own.AppliedTime = applied.Time
	own.LastIndex, own.LastTerm = max(last, applied.Index), max(lastEntry.Term, applied.Term)

	if n := g.node.Load(); n != nil {
		leader, _ := (*n).Leader()
		own.IsLeader = leader == g.Identity.ID
		own.HasLease = (*n).Lease().Valid()
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	own.RolledBack = g.condition.kind == rolledBack
	own.HasUnreportedRevert = g.hasUnreportedRevert
	return own
}

// readLastEntry returns the last log entry and its index, or zero values if the
// log is empty. It retries if Raft truncates the log between the two reads.
func (g *Greeter) readLastEntry() (last uint64, l raft.Log) {
	for {
		last, err := g.Log.LastIndex()
		if err == nil && last > 0 {
			err = g.Log.GetLog(last, &l)
		}
		if errors.Is(err, raft.ErrLogNotFound) {
			continue
		}
		if err != nil {
			g.Logger.Error("cannot read the last log entry", "error", err)
		}
		return last, l
	}
}

// readUnappliedTerms returns the terms that start in the log after the applied
// position p, up to index last, in the form that the state will record them. It
// uses a binary search so that greetings stay fast even with a long backlog of
// unapplied entries.
//
// The list is incomplete if there are too many terms or an entry can't be read.
// The peer's evaluatePeer will then miss a fork in an omitted term, but will
// never wrongly deny this member.
func (g *Greeter) readUnappliedTerms(p tables.Position, last uint64) (terms []tables.Term) {
	const maxTerms = 20 // keeps the greeting within maxMessageSize
	term, index := p.Last.Term, p.Applied
	for len(terms) < maxTerms && index < last {
		// Find the first entry of the next term.
		var l raft.Log
		skipped := sort.Search(int(last-index), func(n int) bool {
			return g.Log.GetLog(index+1+uint64(n), &l) != nil || l.Term > term
		})

		index += uint64(skipped) + 1
		if g.Log.GetLog(index, &l) != nil {
			break
		}
		// Skip the entry that Raft writes before a term's first command. Since
		// term hasn't changed, the next search finds the entry after it.
		if l.Type != raft.LogCommand {
			continue
		}

		// The term starts one entry before its first command, with Raft's own entry.
		term = l.Term
		var start command.TermStart
		kind, _, body, _ := command.ParseHeader(l.Data) // body is empty if the header is invalid
		if kind == command.KindTermStart && tables.Dec.Unmarshal(body, &start) == nil {
			terms = append(terms, tables.Term{Term: term, Begin: index - 1, Nonce: start.Nonce})
		}
	}
	return terms
}

// evaluatePeer returns our verdict on a peer, given the identity in its
// certificate and its greeting. We deny it if it's a former member, if its
// history has diverged from ours, or if it was recovered while our cluster kept
// running.
func (g *Greeter) evaluatePeer(who pki.Identity, theirs *greeting) (mine verdict) {
	hasLease := g.hasLease()

	if reason, waits := g.Restriction(); waits {
		mine.WaitReason = reason
	}

	v := g.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	row, _ := v.Member(who.Member)
	mine.ReceiverCommit = row.Commit // highest commit index the peer has reported, so it can detect a rollback

	// Find the first index at which our history differs from what the peer has
	// applied, or zero. known is false if we haven't applied enough of the log
	// to compare the two. We then leave the comparison to the peer by setting
	// SenderBehind in our verdict.
	fork, known := v.FindFork(theirs.History)

	// The peer's unapplied entries could have diverged too. That's harmless in
	// terms before our last applied term, because Raft will overwrite them.
	// Entries from that term or later could win an election and overwrite
	// entries that we've applied.
	for _, t := range theirs.Unapplied {
		if fork == 0 && t.Term >= v.Applied().Term {
			// Compare as if the peer had applied just the first entry of t.
			fork, _ = v.FindFork(tables.Position{Last: t, Applied: t.Begin, Term: t.Term})
		}
	}

	former, isFormer := v.FormerMember(who.Member)
	hasNewerGeneration := b.Generation != 0 && theirs.Generation > b.Generation // zero means that we have no state yet
	switch {
	case isFormer:
		mine.DenialReason = fmt.Sprintf("%s was %s on %s", who.Name, former.Cause, former.At)
	case fork != 0:
		mine.DenialReason = fmt.Sprintf("its history diverged at entry %d", fork)
	case hasLease && hasNewerGeneration:
		mine.DenialReason = "it was recovered on its own while the cluster kept running"
	}
	mine.SenderBehind = !known
	return mine
}

// findOriginal checks whether the process that sent theirs is a clone. If a
// different process responds for the same member at its recorded address, that
// one is the original, and findOriginal returns the address. Otherwise it
// returns "". In particular, if nothing responds there, the member may simply
// have moved.
func (g *Greeter) findOriginal(who pki.Identity, theirs *greeting) string {
	g.mu.Lock()
	isKnownProcess := g.peers[who.Member].ProcessID == theirs.ProcessID
	g.mu.Unlock()
	addr := g.Addresses.addressInState(who.Member)
	if isKnownProcess || addr == "" {
		return ""
	}

	if other, err := g.queryGreeting(addr, who.Member); err == nil && other.ProcessID != theirs.ProcessID {
		return addr
	}
	return ""
}

// queryTimeout limits the total time for queryGreeting.
const queryTimeout = time.Second

// queryGreeting fetches member id's greeting from addr, without trying any
// fallback addresses or recording the result.
func (g *Greeter) queryGreeting(addr string, id mail.MemberID) (greeting, error) {
	deadline := time.Now().Add(queryTimeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	c, err := g.Addresses.dialMember(ctx, addr, port.Raft, id)
	if err != nil {
		return greeting{}, err
	}
	defer c.Close()
	own := g.newGreeting()
	own.QueryOnly = true
	_ = c.SetDeadline(deadline) // if the connection is closed, the exchange will fail
	resp, err := exchange(c, own)
	return resp.Greeting, err
}

// finishHandshake records the result of a handshake, given our verdict on the
// peer (mine) and its verdict on us (theirVerdict). Recording it may change
// this member's condition, for example to rolled back. It returns an error if
// the two members must not exchange messages.
func (g *Greeter) finishHandshake(c net.Conn, theirs greeting, mine, theirVerdict verdict, isIncoming bool) error {
	who := identityOf(c)
	// The sender's ID isn't transmitted, so take it from the certificate.
	theirs.sender = who.Member
	p := peer{
		greeting:    theirs,
		greetedAt:   time.Now(),
		name:        who.Name,
		theirDenial: theirVerdict.DenialReason,
		ourDenial:   mine.DenialReason,
		waitReason:  theirVerdict.WaitReason,
	}
	// With a shared history, at most one member can be behind. If each says
	// that it hasn't reached the other's latest term, they have diverged.
	if mine.SenderBehind && theirVerdict.SenderBehind {
		p.theirDenial, p.ourDenial = "this member's history has diverged", "its history has diverged"
	}

	v := g.State.View()
	former, isFormer := v.FormerMember(who.Member)
	_, isListed := v.Member(who.Member)
	b, _ := v.Boundary()
	hasAnyoneLeft := hasFormerMembers(v)
	v.Close()

	// Decide whether the peer could be an attacker. While b.Theft is set,
	// someone has stolen the cluster's CA key and can issue certificates for
	// made-up members. hasOtherCA covers the short window after the CA is
	// replaced, when b.Theft has been cleared but the cluster port still trusts
	// the stolen CA.
	mayBeForged := b.Theft != nil || hasOtherCA(c, b.CA)

	// Every former member's disk has the CA key too, so a working majority only
	// believes an unknown peer that it has dialed itself, at an address from a
	// peer that it trusts (see greetRivals). A sole voter can't afford that,
	// since it may be an old image that knows none of the real members.
	isInWorkingMajority := len(b.Voters) > 1 && g.hadLeaseRecently()
	if isIncoming && hasAnyoneLeft && isInWorkingMajority {
		mayBeForged = true
	}
	mayBeImpostor := !isListed && mayBeForged
	p.isSuspect, p.isFormer = isFormer || mayBeImpostor, isFormer
	if former.Cause == tables.CauseRemoved {
		p.toldOfRemovalAt = p.greetedAt // recordPeer keeps an earlier time
	}

	// A member without a lease accepts unknown members, since its leader may
	// have joined while it was down. One with a lease already knows its leader,
	// so it closes the connection without recording the handshake. It does
	// record a denial, which may come from a cluster that has grown since our
	// disk image was taken.
	//
	// A peer is never denied just for being unknown, though. A member that has
	// just joined is briefly unknown too, and if a majority denied it, it would
	// exit and refuse to use its data directory again.
	isUnknown := !isListed && p.mutuallyAccepted()
	if isUnknown && g.hasLease() {
		return fmt.Errorf("%s is not currently a member of this cluster", who.Name)
	}

	// theirVerdict.ReceiverCommit is the highest commit index we've reported,
	// according to the peer. If our log ends before it, we've lost entries.
	own := g.newGreeting()
	p.saysWeRolledBack = p.mutuallyAccepted() && theirVerdict.ReceiverCommit > own.LastIndex
	if p.ourDenial == "" {
		g.Addresses.recordAdvertised(who.Member, theirs.Address)
	}
	g.recordPeer(who.Member, p)

	switch {
	case p.ourDenial != "":
		return fmt.Errorf("%s was rejected: %s", who.Name, p.ourDenial)
	case p.theirDenial != "":
		return fmt.Errorf("%s rejected this member: %s", who.Name, p.theirDenial)
	case mine.WaitReason != "":
		return fmt.Errorf("this member is waiting for an administrator: %s", mine.WaitReason)
	case theirVerdict.WaitReason != "":
		return fmt.Errorf("%s is waiting for an administrator: %s", who.Name, theirVerdict.WaitReason)
	}
	return nil
}

func hasFormerMembers(v *tables.View) bool {
	for range v.FormerMembers() {
		return true
	}
	return false
}

// hasOtherCA reports whether the peer's certificate was signed by a CA other
// than caDER. It returns false if it can't tell.
func hasOtherCA(c net.Conn, caDER []byte) bool {
	conn, ok := c.(interface{ PeerCertificates() []*x509.Certificate })
	ca, err := x509.ParseCertificate(caDER) // fails on a new member that has no state yet
	if !ok || err != nil {
		return false
	}
	return conn.PeerCertificates()[0].CheckSignatureFrom(ca) != nil
}

// identityOf returns the identity in the peer's certificate, or the zero value
// if c doesn't provide one.
func identityOf(c net.Conn) pki.Identity {
	if p, ok := c.(interface{ Peer() pki.Identity }); ok {
		return p.Peer()
	}
	return pki.Identity{}
}
