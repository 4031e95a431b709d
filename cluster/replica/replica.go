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

// Peer describes another member of the cluster.
type Peer struct {
	ID   mail.MemberID
	Name string
	Addr string // passed to Config.Dial
	// Voter is set if the peer votes in Raft elections. Only voters count
	// toward Config.MinHolders.
	Voter bool
	Rank  Rank
}

// Config configures a Replica.
type Config struct {
	Self   mail.MemberID
	Disk   Disk
	Peers  func() []Peer // returns all other members, according to the replicated state
	Dial   func(ctx context.Context, addr string) (net.Conn, error)
	Logger hclog.Logger

	// PeerOf identifies the member at the other end of a connection from its
	// certificate. If PeerOf is nil, we trust the ID that the peer sends in its
	// first frame.
	PeerOf func(net.Conn) (mail.MemberID, bool)

	// MinHolders returns how many voters, including this member, must have the
	// content for an upload to succeed. This is normally a majority of the
	// shard and at least two, but is 1 if the administrator has turned off
	// shadow-redundancy-enabled or reject-message-on-shadow-failure. Its
	// argument is the number of voters in the whole cluster, including
	// witnesses, and is ignored outside of tests.
	MinHolders func(voters int) int

	// Acceptable reports whether the holders meet any requirements beyond their
	// number. For example, one must be eligible to be the shadow server.
	Acceptable func(holders []mail.MemberID) bool

	// NeedsNoStandIn reports whether these voters would be enough for an
	// upload, so that no further member from outside the shard has to stand in.
	// It must return false unless MinHolders and Acceptable are satisfied, and
	// may be stricter than they are. It can be nil if every peer is in our
	// shard.
	NeedsNoStandIn func(voters []mail.MemberID) bool

	// Preferred reports whether the holders meet an optional goal, such as
	// including a member at another site. If they don't, Upload.Close waits for
	// more responses until StragglerWait after the local sync, and then
	// succeeds anyway.
	Preferred func(holders []mail.MemberID) bool

	// IsDiskFull reports whether the local disk is too full for new content.
	// Peers are notified with the next ping, within a second by default.
	IsDiskFull func() bool

	// OnCorruption is called if local content turns out to be corrupt while
	// it's being sent to a peer.
	OnCorruption func(mail.ContentID, error)

	Limits // DefaultLimits, except in tests
}

// Limits bounds a Replica's memory use and wait times.
type Limits struct {
	// StragglerWait is how long Upload.Close waits for a slow peer after the
	// local sync, before it gives up on Config.Preferred or looks for a
	// stand-in.
	StragglerWait       time.Duration
	MaxQueueBytes       int64         // size of each peer's send queue
	MaxUploadQueueBytes int64         // how much of that queue any one upload may use
	GracePeriod         time.Duration // total time an upload waits for queue space on peers it doesn't need
	WriteTimeout        time.Duration // how long Upload.Write waits for a majority to take each frame
	IdleTimeout         time.Duration // a connection fails if the peer doesn't send or accept data for this long
	MaxOpenUploads      int           // open incoming uploads; at most half on one connection
	MaxPulls            int           // concurrent pulls of content from peers
	MaxConns            int64         // incoming connections
	MaxInFlight         int           // outgoing uploads awaiting a response, per peer
	MaxCommits          int           // incoming uploads waiting for a disk sync, per connection
	MinBackoff          time.Duration // initial reconnect delay
	MaxBackoff          time.Duration // maximum reconnect delay
}

// DefaultLimits holds the limits used in production.
var DefaultLimits = Limits{
	StragglerWait:       2 * time.Second,
	MaxQueueBytes:       8 << 20,
	MaxUploadQueueBytes: 1 << 20,
	GracePeriod:         500 * time.Millisecond,
	WriteTimeout:        30 * time.Second,
	IdleTimeout:         5 * time.Second,
	MaxOpenUploads:      1024,
	MaxPulls:            32,
	MaxConns:            256,
	MaxInFlight:         8192,
	MaxCommits:          1024,
	MinBackoff:          50 * time.Millisecond,
	MaxBackoff:          3 * time.Second,
}

// ErrClosed is returned by operations on a closed Replica.
var ErrClosed = errors.New("replication closed")

// Replica replicates content between this member and its peers, so that a
// message survives the loss of a member. Use Begin to upload new content, Serve
// to receive content from peers, and Pull to fetch missing content.
//
// A Replica is safe for concurrent use.
type Replica struct {
	Config
	log   hclog.Logger
	ctx   context.Context
	stop  context.CancelCauseFunc
	wg    sync.WaitGroup
	count counters

	connSlots       *semaphore.Weighted
	pullSlots       chan struct{}
	incomingUploads atomic.Int64 // uploads from peers that are being received or committed

	mu sync.Mutex // also held while canceling ctx, so that nothing is added to wg after Close
	// links holds our outgoing connections to each peer.
	links  map[mail.MemberID]*peerLink
	claims map[mail.ContentID]chan struct{} // content that's being written; see claimContent
	pulls  map[mail.ContentID]*sharedPull
}

// New returns a Replica and starts connecting to its peers in the background.
// Call Serve to accept incoming connections.
func New(c Config) *Replica {
	r := &Replica{
		Config:    c,
		log:       c.Logger,
		links:     map[mail.MemberID]*peerLink{},
		claims:    map[mail.ContentID]chan struct{}{},
		pulls:     map[mail.ContentID]*sharedPull{},
		connSlots: semaphore.NewWeighted(c.MaxConns),
		pullSlots: make(chan struct{}, c.MaxPulls),
	}
	r.ctx, r.stop = context.WithCancelCause(context.Background())
	r.updateLinks(r.Peers())
	r.tryStartTask(r.maintainLinks)
	return r
}

// Close closes all connections and waits for the Replica's goroutines to exit.
// Uploads and pulls in progress fail with ErrClosed.
func (r *Replica) Close() {
	r.mu.Lock()
	r.stop(ErrClosed)
	r.mu.Unlock()
	r.wg.Wait()
}

// PeersOutOfSpace reports whether uploads are bound to fail because of full
// disks: at least one voter has reported a full disk, and the other connected
// voters aren't enough. It lets the caller turn clients away before they
// transmit a message.
func (r *Replica) PeersOutOfSpace() bool {
	writable := []mail.MemberID{r.Self}
	voters, isAnyFull := 1, false
	for _, p := range r.Peers() {
		if !p.Voter {
			continue
		}
		voters++
		switch s := r.linkTo(p).currentSession(); {
		case s == nil:
		case s.peerDiskFull.Load():
			isAnyFull = true
		default:
			writable = append(writable, p.ID)
		}
	}
	return isAnyFull && (len(writable) < r.MinHolders(voters) || !r.Acceptable(writable))
}

// tryStartTask runs f in a goroutine that Close will wait for. If the Replica is
// already closed, it returns false without running f.
func (r *Replica) tryStartTask(f func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return false
	}
	r.wg.Go(f)
	return true
}

// maintainLinks polls the membership every second, so that a new member is
// connected before an upload needs it. It also closes pull connections that
// have been idle for too long.
func (r *Replica) maintainLinks() {
	for await.Sleep(r.ctx, time.Second) {
		for _, l := range r.updateLinks(r.Peers()) {
			l.closeIdleConns()
		}
	}
}

// updateLinks starts links to new peers, stops links to removed peers, and
// returns the links that remain.
func (r *Replica) updateLinks(peers []Peer) []*peerLink {
	r.mu.Lock()
	defer r.mu.Unlock()
	links := make([]*peerLink, 0, len(peers))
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

// linkTo returns the link to p, starting one if necessary.
func (r *Replica) linkTo(p Peer) *peerLink {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.linkToLocked(p)
}

func (r *Replica) linkToLocked(p Peer) *peerLink {
	l := r.links[p.ID]
	if l == nil {
		l = newLink(r, p)
		if r.ctx.Err() == nil { // after Close, return a stopped link that never connects
			r.links[p.ID] = l
			r.wg.Go(l.run)
		}
	}
	l.setAddr(p.Addr)
	return l
}

// claimContent tries to take the claim on id, an exclusive lock on writing that
// content to the local disk. On success, the caller must eventually call
// releaseClaim. If someone else holds the claim, claimContent returns false and
// a channel that's closed when it's released.
//
// Claims are needed because an upload and a pull can deliver the same content
// concurrently. They also make Disk.Stat trustworthy. Stat can report content
// that's still being synced, but writers hold the claim until the sync
// finishes, so anything it finds while you hold the claim is durable.
func (r *Replica) claimContent(id mail.ContentID) (released <-chan struct{}, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The map key is the claim. Its channel stays nil until a second caller
	// needs something to wait on.
	c, isClaimed := r.claims[id]
	if isClaimed && c == nil {
		c = make(chan struct{})
	}
	r.claims[id] = c
	return c, !isClaimed
}

func (r *Replica) releaseClaim(id mail.ContentID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[id]; c != nil {
		close(c)
	}
	delete(r.claims, id)
}
