package replica

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"

	"mailraft/internal/await"
	"mailraft/internal/mail"
)

// Peer is another member.
type Peer struct {
	ID    mail.MemberID
	Name  string
	Addr  string // passed to Config.Dial
	Voter bool
	Rank  Rank
}

// Config configures a Replica. A holder is a member that has synced a content to its disk.
type Config struct {
	Self   mail.MemberID
	Disk   Disk
	Peers  func() []Peer // all other members, from the replicated state
	Dial   func(ctx context.Context, addr string) (net.Conn, error)
	Logger hclog.Logger

	// PeerOf returns the member that the connection's certificate belongs to. If
	// it is nil, the id in the peer's hello is trusted.
	PeerOf func(net.Conn) (mail.MemberID, bool)

	// Need returns how many voters, including this member, must have a content
	// before its upload succeeds. That is a majority. Fewer are needed
	// only if the operator has turned redundancy off.
	Need func(voters int) int

	// Enough is a further condition for the holders, for example that one of them can be the
	// shadow server, which takes the message over if this member fails.
	Enough func(holders []mail.MemberID) bool

	// Suffice reports whether an upload to these voters needs no further stand-in (standin.go). It must be
	// set if a peer is outside of the shard, and it must be false unless Need and Enough are met.
	Suffice func(voters []mail.MemberID) bool

	// Extra is a wish for the holders, for example that one is at another site.
	// Upload.Close waits for it until ExtraWait after the own disk has synced the content.
	Extra func(holders []mail.MemberID) bool

	// IsFull reports whether the own disk has no room for new content. The peers learn it within a second.
	IsFull func() bool

	// Damaged is called when the own content turns out to be damaged while it is sent
	// to a peer.
	Damaged func(mail.ContentID, error)

	Limits // DefaultLimits, except in tests
}

// Limits bound the memory that replication uses, and how long it waits.
type Limits struct {
	ExtraWait    time.Duration // longest time that an upload waits for Config.Extra
	QueueSize    int64         // most bytes queued for one peer
	ShareSize    int64         // most bytes of one upload in that queue
	Grace        time.Duration // total time that one upload waits for peers it does not need
	WriteWait    time.Duration // longest time that one Upload.Write waits for a majority to keep up
	Silence      time.Duration // a connection fails if the peer sends or accepts nothing for this time
	OpenMax      int           // most open uploads from peers; one connection may have half of them
	PullsMax     int           // most pulls at once
	ConnectsMax  int64         // most connections from peers
	InFlightMax  int           // most uploads per peer that wait for an answer
	CommitsMax   int           // most commits per connection that wait for the disk
	BackoffLeast time.Duration // first pause before reconnecting
	BackoffMost  time.Duration // longest pause before reconnecting
}

// DefaultLimits are the limits of a member.
var DefaultLimits = Limits{
	ExtraWait:    2 * time.Second,
	QueueSize:    8 << 20,
	ShareSize:    1 << 20,
	Grace:        500 * time.Millisecond,
	WriteWait:    30 * time.Second,
	Silence:      5 * time.Second,
	OpenMax:      1024,
	PullsMax:     32,
	ConnectsMax:  256,
	InFlightMax:  8192,
	CommitsMax:   1024,
	BackoffLeast: 50 * time.Millisecond,
	BackoffMost:  3 * time.Second,
}

// ErrClosed reports that the Replica was closed.
var ErrClosed = errors.New("replication closed")

// Replica copies content between this member and its peers, so that a message survives the
// loss of a member. It keeps a link to each peer. Begin sends new content, Serve receives the
// content of peers, and Pull fetches content that is missing here.
type Replica struct {
	Config
	log   hclog.Logger
	ctx   context.Context
	stop  context.CancelCauseFunc
	wg    sync.WaitGroup
	count counters

	conns       *semaphore.Weighted // one unit per connection from a peer
	pullSlots   chan struct{}       // one element per running pull
	openUploads atomic.Int64        // from peers

	mu     sync.Mutex // Close holds it to end ctx, so that no goroutine is added to wg afterwards
	links  map[mail.MemberID]*link
	claims map[mail.ContentID]chan struct{} // closed when the claim ends; nil until there is a waiter
	pulls  map[mail.ContentID]*sharedPull
}

// New returns a Replica that connects to the peers. It receives nothing before
// Serve is called.
func New(c Config) *Replica {
	r := &Replica{
		Config:    c,
		log:       c.Logger,
		links:     map[mail.MemberID]*link{},
		claims:    map[mail.ContentID]chan struct{}{},
		pulls:     map[mail.ContentID]*sharedPull{},
		conns:     semaphore.NewWeighted(c.ConnectsMax),
		pullSlots: make(chan struct{}, c.PullsMax),
	}
	r.ctx, r.stop = context.WithCancelCause(context.Background())
	r.updateLinks(r.Peers())
	r.startTask(r.followMembers)
	return r
}

// Close ends all connections and waits for all goroutines of the Replica.
// Running uploads and pulls fail with ErrClosed.
func (r *Replica) Close() {
	r.mu.Lock()
	r.stop(ErrClosed)
	r.mu.Unlock()
	r.wg.Wait()
}

// LacksRoom reports whether uploads must fail because of full disks: a voter has said that its disk is full, and the
// other connected voters are not enough. Clients can then be refused before they send their messages.
func (r *Replica) LacksRoom() bool {
	able := []mail.MemberID{r.Self}
	voters, isAnyFull := 1, false
	for _, p := range r.Peers() {
		if !p.Voter {
			continue
		}
		voters++
		switch s := r.linkTo(p).session(); {
		case s == nil:
		case s.isFull.Load():
			isAnyFull = true
		default:
			able = append(able, p.ID)
		}
	}
	return isAnyFull && (len(able) < r.Need(voters) || !r.Enough(able))
}

// startTask runs f in a goroutine that Close waits for. It returns false if the
// Replica is closed already.
func (r *Replica) startTask(f func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return false
	}
	r.wg.Go(f)
	return true
}

// followMembers updates the links every second, so that a new member is connected
// before the first upload needs it.
func (r *Replica) followMembers() {
	for await.Sleep(r.ctx, time.Second) {
		for _, l := range r.updateLinks(r.Peers()) {
			l.closeIdleConns()
		}
	}
}

// updateLinks opens links to new peers, closes those to removed peers, and
// returns the current ones.
func (r *Replica) updateLinks(peers []Peer) []*link {
	r.mu.Lock()
	defer r.mu.Unlock()
	links := make([]*link, 0, len(peers))
	for _, p := range peers {
		links = append(links, r.linkToLocked(p))
	}
	for id, l := range r.links {
		if !slices.ContainsFunc(peers, func(p Peer) bool { return p.ID == id }) {
			l.stop()
			delete(r.links, id)
		}
	}
	return links
}

// linkTo returns the link to a peer, and opens it if there is none.
func (r *Replica) linkTo(p Peer) *link {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.linkToLocked(p)
}

func (r *Replica) linkToLocked(p Peer) *link {
	l := r.links[p.ID]
	if l == nil {
		l = newLink(r, p)
		if r.ctx.Err() == nil { // otherwise the link is stopped already
			r.links[p.ID] = l
			r.wg.Go(l.run)
		}
	}
	l.setAddr(p.Addr)
	return l
}

// claimContent claims a content. If it is claimed already, claimContent returns
// false and a channel that is closed when the claim ends.
//
// A claim is the exclusive right to write one content to the own disk, because an upload and a
// pull can bring the same content at once. A claim lasts until the commit has ended. Disk.Stat
// can report a content before it is synced, but not to the owner of the claim, because then no
// commit of that content is running.
func (r *Replica) claimContent(id mail.ContentID) (ended <-chan struct{}, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c, isClaimed := r.claims[id]
	if isClaimed && c == nil {
		c = make(chan struct{})
	}
	r.claims[id] = c
	return c, !isClaimed
}

func (r *Replica) endClaim(id mail.ContentID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[id]; c != nil {
		close(c)
	}
	delete(r.claims, id)
}
