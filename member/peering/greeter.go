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

	"mailraft/admin/api"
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

// Config contains what a Greeter needs from its member.
type Config struct {
	Identity  *datadir.Identity
	Addresses *Addresses
	State     *fsm.FSM
	Log       RaftLog
	Isolate   func()      // closes all connections with other members
	Fatal     func(error) // ends the process
	// ReportRollback records in the boundary that mail may be missing that was accepted after a time.
	ReportRollback func(ctx context.Context, from mail.Time) error
	// ReportRevert records in the boundary that this member's disk was reverted. It may be nil.
	ReportRevert func(context.Context, command.Rollback) error
	Logger       hclog.Logger
}

// RaftLog is the Raft log of this member.
type RaftLog interface {
	LastIndex() (uint64, error)
	GetLog(index uint64, l *raft.Log) error
	GetUint64(key []byte) (uint64, error)
}

// Node is the Raft node of this member.
type Node interface {
	Leader() (mail.MemberID, string) // zero if there is none
	Lease() *cluster.Lease
}

// Greeter protects the boundary from members whose disks were restored from an old image (rolled back), or copied (clones).
// Such a member may have forgotten entries, or may have another history: other entries at the same log indexes.
//
// Before each Raft connection, the two members have a conversation of three messages:
//
//  1. The dialling member sends its greeting, which describes its log and its state.
//  2. The listening member answers with its own greeting, and with its verdict: whether it accepts the other member.
//  3. The dialling member sends its verdict.
//
// This file has that conversation. greeting.go defines the messages, and condition.go decides what follows from them.
type Greeter struct {
	Config
	process [16]byte // random, so that others can tell this process from a clone of this member
	started time.Time
	node    atomic.Pointer[Node] // nil until Run is called
	served  atomic.Int64         // when this process last had a quorum, in nanoseconds since it started; zero if never

	mu     sync.Mutex
	peers  map[mail.MemberID]peer   // the last conversation with each member
	clones map[api.Notice]time.Time // when other processes last used the identity of a running member

	// greeted is set when enough voters were asked since the start of this process; see hasAsked.
	//
	// Invariant: the member gives no vote before, because its disk may have been rolled back without its knowledge.
	greeted       bool
	condition     condition       // whether this member takes part in its boundary
	votes         voteRule        // when it may vote again, while it is rolled back
	wasRolledBack bool            // the disk was rolled back when this process started, or later
	healing       datadir.Healing // when it last gave up a damaged log and state; zero if it never did
	rollback      mail.Time       // mail from after this time may be missing, and that is not reported yet; see markRollback
}

// peer is what the last conversation with a member has shown.
type peer struct {
	greeting
	at      time.Time // the conversation took place at this time
	name    string
	denies  string // Denied of the peer's verdict: why it says that this member does not belong to its boundary, or empty
	refused string // Denied of our verdict: why this member does not accept the peer, or empty
	waits   string // why the peer waits for an operator, or empty
	// knowsMore means that the peer has the same history, and knows that this member once had more
	// log entries than it has now. So the disk of this member was rolled back.
	knowsMore bool
	// isSuspect means that the peer may be a thief: it was removed or replaced, or it is unknown and its CA may be stolen.
	isSuspect bool
}

// wasRecovered reports whether the peer says that an operator has recovered the boundary without this member. Each
// recovery begins a new generation, and generation is that of this member. A suspect peer is not believed.
func (p peer) wasRecovered(generation uint64) bool {
	claimsRecovery := p.denies != "" && p.Generation > generation
	return claimsRecovery && !p.isSuspect
}

// isRival reports whether the peer says that it belongs to a recovered boundary with several voters and a quorum.
func (p peer) isRival(generation uint64) bool {
	hasQuorumOfSeveral := p.Serving && len(p.OtherVoters) > 0
	return p.wasRecovered(generation) && hasQuorumOfSeveral
}

// agrees reports whether the peer and this member accept each other.
func (p peer) agrees() bool { return p.denies == "" && p.refused == "" }

// New returns a greeter.
func New(c Config) *Greeter {
	g := &Greeter{Config: c, started: time.Now(), peers: map[mail.MemberID]peer{}, clones: map[api.Notice]time.Time{}}
	_, _ = rand.Read(g.process[:])
	g.condition = readCondition(c.Identity)
	g.rollback = readRollback(c.Identity)
	g.wasRolledBack = g.condition.kind == rolledBack
	g.healing, _ = c.Identity.LastHealing() // the engine does not open after an error
	return g
}

// errQuestion ends a connection whose other side only wanted our greeting, and no Raft connection; see ask.
var errQuestion = errors.New("peer only requested a greeting")

// Dialled greets the member to which this member has connected. It implements transport.Greeter.
func (g *Greeter) Dialled(c net.Conn) error {
	who := identityOf(c)
	theirs, err := exchange(c, g.newGreeting())
	if err != nil {
		return err
	}

	mine := g.judge(who, &theirs.Greeting)
	if err := sendMessage(c, mine); err != nil {
		return err
	}
	return g.conclude(c, theirs.Greeting, mine, theirs.Verdict)
}

// exchange sends a greeting and returns the answer.
func exchange(c net.Conn, own greeting) (theirs answer, err error) {
	if err := sendMessage(c, own); err != nil {
		return theirs, err
	}
	return theirs, readMessage(c, &theirs)
}

// Accepted answers the greeting of a member that has connected. It implements transport.Greeter.
func (g *Greeter) Accepted(c net.Conn) error {
	who := identityOf(c)
	var theirs greeting
	if err := readMessage(c, &theirs); err != nil {
		return err
	}

	// Two processes must not act as one member. A question needs no such check, because no Raft connection follows.
	mine := g.judge(who, &theirs)
	isClone := false
	if !theirs.Question {
		if addr := g.findOriginal(who, &theirs); addr != "" {
			isClone = true
			mine.Denied = fmt.Sprintf("%s is already running at %s", who.Name, addr)
		}
	}

	if err := sendMessage(c, answer{Greeting: g.newGreeting(), Verdict: mine}); err != nil {
		return err
	}
	switch {
	case theirs.Question:
		return errQuestion
	case isClone: // ignore the verdict of a clone
		return g.refuseClone(who, c, mine.Denied)
	}

	var back verdict
	if err := readMessage(c, &back); err != nil {
		return err
	}
	return g.conclude(c, theirs, mine, back)
}

// newGreeting describes this member. It reads the end of the log before the state, because an
// installed snapshot is in the state before the log is emptied.
func (g *Greeter) newGreeting() greeting {
	// Served means that this member has had a quorum in the last two minutes. Serving, set below, means that it has one now.
	own := greeting{sender: g.Identity.ID, Process: g.process, Address: g.Identity.Addr, Served: g.hasServed()}

	term, err := g.Log.GetUint64([]byte("CurrentTerm"))
	if err != nil && err.Error() != "not found" { // package raft recognizes a missing key by this text too
		g.Logger.Error("cannot read the current term", "error", err)
		term = math.MaxUint64 // no other member relies on this greeting then
	}
	own.Term = term

	last, lastEntry := g.readLastEntry()

	v := g.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	at := v.Applied()
	own.Generation = b.Generation
	for _, id := range b.Voters {
		if id != g.Identity.ID {
			own.OtherVoters = append(own.OtherVoters, g.Addresses.recorded(id))
		}
	}
	own.History = v.Position()
	if lastEntry.Term > own.History.Last.Term { // the log has terms that the state does not know yet
		own.Unapplied = g.readUnappliedTerms(own.History, last)
	}
	own.Time = at.Time
	own.Last, own.LastTerm = max(last, at.Index), max(lastEntry.Term, at.Term)

	if n := g.node.Load(); n != nil {
		leader, _ := (*n).Leader()
		own.Leads = leader == g.Identity.ID
		own.Serving = (*n).Lease().Valid()
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	own.RolledBack = g.condition.kind == rolledBack
	return own
}

// readLastEntry returns the end of the log, or zero if the log is empty. It tries again if Raft cuts off the
// end of the log between reading the index and reading the entry.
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

// readUnappliedTerms returns the terms that begin in the log after a position and up to the index last, as the state will
// record them. It reads only a few entries of each term, because a greeting must be quick even if many are unapplied.
// The list may be incomplete. judge cannot find a fork in an omitted term, but an omission never makes it deny a member.
func (g *Greeter) readUnappliedTerms(p tables.Position, last uint64) (terms []tables.Term) {
	const termsMax = 20 // so that the greeting is not too long
	term, index := p.Last.Term, p.Applied
	for len(terms) < termsMax && index < last {
		// Find the first entry of a later term.
		var l raft.Log
		skipped := sort.Search(int(last-index), func(n int) bool {
			return g.Log.GetLog(index+1+uint64(n), &l) != nil || l.Term > term
		})

		index += uint64(skipped) + 1
		if g.Log.GetLog(index, &l) != nil {
			break
		}
		if l.Type != raft.LogCommand { // Raft's own entry precedes the first command of a term
			continue
		}

		// The first command of a term has the random number that identifies the term. The term begins one index earlier, with
		// Raft's own entry.
		term = l.Term
		var start command.TermStart
		kind, _, body, _ := command.Header(l.Data) // an entry without a valid header has no body
		if kind == command.KindTermStart && tables.Dec.Unmarshal(body, &start) == nil {
			terms = append(terms, tables.Term{Term: term, Begin: index - 1, Nonce: start.Nonce})
		}
	}
	return terms
}

// judge returns this member's verdict about the member that has sent a greeting.
func (g *Greeter) judge(who pki.Identity, theirs *greeting) (mine verdict) {
	serving := g.isServing()

	// Limits says why this member does not take part fully. Only a wait for an operator belongs in the verdict.
	if reason, waits := g.Limits(); waits {
		mine.Waiting = reason
	}

	v := g.State.View()
	defer v.Close()
	b, _ := v.Boundary()
	row, _ := v.Member(who.Member)
	mine.Commit = row.Commit // lets the other member find out whether it was rolled back

	// The fork is the first log index at which the two histories differ, or zero. known says whether we could compare them. It is
	// false if the other member is ahead, so that only that member can.
	fork, known := v.FindFork(theirs.History)

	// The unapplied entries of the other member may be of another history, too. That is harmless for terms before our last applied
	// one, because Raft replaces such entries. But those of that term or a later one could win an election, and replace entries
	// that we have applied.
	for _, t := range theirs.Unapplied {
		if fork == 0 && t.Term >= v.Applied().Term {
			// Compare as if the other member had applied just the first entry of t. Last is then its last recorded term, and Term
			// is the term of that entry.
			fork, _ = v.FindFork(tables.Position{Last: t, Applied: t.Begin, Term: t.Term})
		}
	}

	former, isFormer := v.Former(who.Member)
	hasNewerGeneration := b.Generation != 0 && theirs.Generation > b.Generation // each recovery begins a generation
	switch {
	case isFormer:
		mine.Denied = fmt.Sprintf("%s was %s on %s", who.Name, former.Cause, former.At)
	case fork != 0:
		mine.Denied = fmt.Sprintf("its history diverged at entry %d", fork)
	case serving && hasNewerGeneration:
		mine.Denied = "it was recovered on its own while the cluster kept running"
	}
	mine.Behind = !known
	return mine
}

// findOriginal finds out whether the process that has connected is a clone of a running member. The original is
// the process that answers at the recorded address. If another process answers there, findOriginal returns that
// address. If no process answers there, the member may have moved, and findOriginal returns "".
func (g *Greeter) findOriginal(who pki.Identity, theirs *greeting) string {
	g.mu.Lock()
	isKnownProcess := g.peers[who.Member].Process == theirs.Process
	g.mu.Unlock()
	addr := g.Addresses.recorded(who.Member)
	if isKnownProcess || addr == "" {
		return ""
	}

	if other, err := g.ask(addr, who.Member); err == nil && other.Process != theirs.Process {
		return addr
	}
	return ""
}

// askTime limits how long to wait for the answer of one member.
const askTime = time.Second

// ask returns the greeting of the member that answers at exactly this address.
func (g *Greeter) ask(addr string, id mail.MemberID) (greeting, error) {
	end := time.Now().Add(askTime)
	ctx, cancel := context.WithDeadline(context.Background(), end)
	defer cancel()
	c, err := g.Addresses.dialMember(ctx, addr, port.Raft, id)
	if err != nil {
		return greeting{}, err
	}
	defer c.Close()
	own := g.newGreeting()
	own.Question = true
	_ = c.SetDeadline(end) // the exchange fails if the connection is closed
	a, err := exchange(c, own)
	return a.Greeting, err
}

// conclude remembers the result of a conversation. mine is our verdict about the other member, and back is its verdict
// about us. conclude returns an error if the two members must not exchange messages.
func (g *Greeter) conclude(c net.Conn, theirs greeting, mine, back verdict) error {
	who := identityOf(c)
	theirs.sender = who.Member
	p := peer{
		greeting: theirs,
		at:       time.Now(),
		name:     who.Name,
		denies:   back.Denied,
		refused:  mine.Denied,
		waits:    back.Waiting,
	}
	if mine.Behind && back.Behind { // neither history contains the other
		p.denies, p.refused = "this member's history has diverged", "its history has diverged"
	}

	v := g.State.View()
	_, isFormer := v.Former(who.Member)
	_, isListed := v.Member(who.Member)
	b, _ := v.Boundary()
	v.Close()

	// While a theft is recorded (b.Theft), the thief has the key of the CA, and can make certificates for members that we do not
	// know. hasOtherCA covers the moment after the CA is replaced, when the state has forgotten the theft, but the listener for
	// members (package port) still trusts the stolen CA.
	mayBeForged := b.Theft != nil || hasOtherCA(c, b.CA)
	mayBeInvented := !isListed && mayBeForged
	p.isSuspect = isFormer || mayBeInvented

	// A member with a lease knows its leader, so it needs no entries from an unknown member. It only ends the connection,
	// and denies nothing: a member that has just joined is unknown for a moment too, and denials would put its data
	// directory out of use.
	isStranger := !isListed && p.refused == ""
	if isStranger && g.isServing() {
		return fmt.Errorf("%s is not currently a member of this cluster", who.Name)
	}

	// back.Commit is the highest index that this member has reported as committed, as the peer remembers it.
	own := g.newGreeting()
	p.knowsMore = p.agrees() && back.Commit > own.Last
	if p.refused == "" {
		g.Addresses.learn(who.Member, theirs.Address)
	}
	g.remember(who.Member, p)

	switch {
	case p.refused != "":
		return fmt.Errorf("%s was rejected: %s", who.Name, p.refused)
	case p.denies != "":
		return fmt.Errorf("%s rejected this member: %s", who.Name, p.denies)
	case mine.Waiting != "":
		return fmt.Errorf("this member is waiting for an administrator: %s", mine.Waiting)
	case back.Waiting != "":
		return fmt.Errorf("%s is waiting for an administrator: %s", who.Name, back.Waiting)
	}
	return nil
}

// hasOtherCA reports whether the other side of a connection has a certificate that the given CA has not signed.
func hasOtherCA(c net.Conn, caDER []byte) bool {
	conn, ok := c.(interface{ PeerCertificates() []*x509.Certificate })
	ca, err := x509.ParseCertificate(caDER) // fails on a new member, which has no state yet
	if !ok || err != nil {
		return false
	}
	return conn.PeerCertificates()[0].CheckSignatureFrom(ca) != nil
}

// identityOf returns the identity in the certificate of the other side, or zero if the connection has none.
func identityOf(c net.Conn) pki.Identity {
	if p, ok := c.(interface{ Peer() pki.Identity }); ok {
		return p.Peer()
	}
	return pki.Identity{}
}
