// Package queuemirror asynchronously replicates each server's Postfix queue to
// the other server of the pair, which can take over and send the mail if the
// first is lost. Queue files are treated as opaque, and Postfix never waits for
// the mirror.
//
// Start with [Mirror], which runs in the mailraft-host daemon. Each server is
// both a sender of its own queue (sender.go) and a receiver of the other's
// (store.go, takeover.go). DESIGN.md explains the protocol and why it's
// crash-safe.
//
// The package uses these terms:
//
//   - A spool is one Postfix queue directory. It has a random ID, so a
//     replacement disk is a different spool.
//   - A message is one queue file and its bounce and trace logs. A copy is a
//     message as stored on the other server, and a set holds all of a spool's
//     copies. The receiver limits a set's disk usage with a quota.
//   - A session starts when the sender greets the receiver. The sender then
//     runs a round every second to update the set.
//   - A mark is the unique ID of one upload. The spool records its marks in a
//     history, and the set keeps the latest. An [Origin] is a spool's ID and
//     history, which together identify one version of that spool.
//   - A spool was rolled back, for example to a snapshot, if its history lacks
//     its set's mark. The set is then detached: it's renamed from SPOOL to
//     SPOOL.SUFFIX, where no sender can change it. A spool is lost if its
//     server comes back with it rolled back or replaced.
//   - A server is silent once its rounds have stopped. It's confirmed dead if
//     the cluster can't reach its member (its mailraft cluster node) and its
//     port 25 is closed.
//   - In a takeover, a server moves a set's copies into its own Postfix queue.
//     It replaces each copy with a note, which tells the original server to
//     move its file aside if it comes back, so that the mail isn't sent twice.
//   - A set is current if its last round was recent, or if its server was
//     confirmed dead soon after that round. Otherwise it's stale: the server
//     may have sent or deleted the mail since. A set that's waiting for a
//     takeover is stranded.
package queuemirror

import (
	"context"
	"crypto/sha256"
	"errors"
	"net/rpc"
	"sync"
	"time"

	"mailraft/internal/await"

	"github.com/hashicorp/go-hclog"
)

const (
	roundInterval    = time.Second
	retryInterval    = 2 * time.Second // after a failed round
	maintainInterval = 5 * time.Second // between passes over the stored sets
	expireInterval   = time.Hour       // between expiry passes while the mirror is off

	// problemThreshold is how long mail can go unmirrored before we report a
	// problem. It must be long enough to cover a restart of mailraft-host on
	// either server.
	problemThreshold = 90 * time.Second
)

// A Mirror is one server's end of the queue mirror. Set the exported fields
// before calling any method. It is safe for concurrent use, and several
// processes can share the same Dir.
type Mirror struct {
	Dir    string // where the other server's copies are stored
	IsOff  bool   // don't send or accept copies
	Logger hclog.Logger

	// LostAfter is how long after a dead server's last round we take over its
	// queue. The caller must ensure that it's at least a minute. Zero means one
	// hour.
	LostAfter time.Duration

	// QueueDir returns Postfix's queue directory. It should fail with the error
	// from [CheckHashing] if the queue layout is unsupported.
	QueueDir func(context.Context) (string, error)
	// WakePostfix tells Postfix to scan its queue for new mail.
	WakePostfix func(context.Context)
	// Dial connects to the other server. It must verify that the server knows
	// the pair's shared secret.
	Dial func(context.Context) (Conn, error)
	// PeerMemberState returns the current state of the other server's member. at
	// selects the member that the server had at that time, so that a replacement
	// that joined later isn't mistaken for it.
	PeerMemberState func(ctx context.Context, at time.Time) MemberState
	// IsPeerSMTPOpen reports whether the other server accepts connections on port 25.
	IsPeerSMTPOpen func(context.Context) bool

	beforeStep    func(step) error // test hook, called before each file operation
	fakeFreeBytes func() int64     // test hook that overrides the free disk space, in bytes

	storeMu            sync.Mutex // guards the next four fields and, together with an flock, Dir
	session, peerSpool string     // session token and spool ID from the latest greeting
	usedBytes          int64      // disk space used by the current session's set; limited in quota.go
	// memberUpSince records, by set name, when we first saw that a server's
	// member was running although its rounds had stopped. If that lasts, the
	// server no longer counts as confirmed dead.
	memberUpSince map[string]time.Time

	mu          sync.Mutex
	status      Status
	lastHealthy time.Time // when the sender last reported no problem; zero until Run starts
}

// A Conn is a persistent RPC connection to the other server.
type Conn interface {
	Call(ctx context.Context, method string, request, reply any) error
	Close() error
}

// MemberState is the state of the other server's cluster member, as seen by a
// quorum of the cluster.
type MemberState int

const (
	MemberUnknown MemberState = iota // no quorum, or the member was removed
	MemberUp
	MemberDown // no member of the quorum can reach it
)

// Status summarizes the mirror's state. It reveals nothing about individual
// messages, so it's safe to report to the cluster.
type Status struct {
	IsOff      bool // disabled on either server
	HasCounts  bool // Queued and Unmirrored are valid
	Queued     int  // messages in the local Postfix queue
	Unmirrored int  // how many of those have gone 5s or more without an up-to-date copy
	Stranded   int  // copies here that are waiting for a takeover or to be handed to Postfix
	// SuspectsClone is set if we've declined to take over some stranded copies
	// because the same spool appeared to be lost repeatedly. That happens when
	// the other server and a clone of it are both running.
	SuspectsClone bool
	// Problem explains why mail has gone unmirrored for 90 seconds or more, and
	// is nil otherwise. Its text never includes a filename.
	Problem error
}

// Values of Status.Problem. They are shown to the admin as the reason why mail
// isn't being mirrored.
var (
	errNoResponse     = errors.New("mailraft-host on the other server is not responding or cannot store messages")
	errNoQueue        = errors.New("cannot read the Postfix queue")
	errNoSpace        = errors.New("too much queued mail, or not enough space on the other server")
	errSkipped        = errors.New("some queue files are unreadable, too large, or not being picked up by Postfix")
	errSlow           = errors.New("mirroring is too slow")
	errHashQueueNames = errors.New("hash_queue_names in Postfix must not include incoming, hold, bounce or trace")
)

// A digest is the SHA-256 hash of a message (a queue file and its logs) as
// encoded in a copy. The zero value means no message.
type digest [sha256.Size]byte

// Register adds the receiver's RPC methods to methods, as the "Spool" service.
// RPCs have no context of their own, so they all use ctx.
func (m *Mirror) Register(ctx context.Context, methods *rpc.Server) {
	_ = methods.RegisterName("Spool", &receiver{ctx: ctx, mirror: m}) // only fails if the type has no RPC methods
}

// Run mirrors the local queue and monitors the other server, taking over its
// mail if it's lost. If the mirror is off, it only deletes expired notes and
// old files that were moved aside. It returns when ctx is canceled.
func (m *Mirror) Run(ctx context.Context) {
	// Start out healthy, so that problemThreshold is measured from now.
	m.publishSenderStatus(Status{IsOff: m.IsOff})
	if m.IsOff {
		m.repeat(ctx, "cannot delete expired files, will retry", expireInterval, func(ctx context.Context) error {
			return m.withStore(func(st store) error { return st.expireOld(ctx) })
		})
		return
	}

	// Maintain the stored sets in a separate goroutine, because a round can
	// block for a long time on an unresponsive peer.
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		m.repeat(ctx, "cannot maintain the mirror of the other server's queue, will retry", maintainInterval, m.maintain)
	})

	s := newSender(m)
	defer s.closeAll()
	m.repeat(ctx, "cannot mirror the Postfix queue, will retry", roundInterval, s.runRound)
}

// repeat calls work every interval until ctx is canceled. It logs warning for
// the first of any consecutive failures.
func (m *Mirror) repeat(ctx context.Context, warning string, interval time.Duration, work func(context.Context) error) {
	var hasFailed bool
	for {
		start := time.Now()
		err := work(ctx)
		isFirstFailure := err != nil && !hasFailed
		if isFirstFailure && ctx.Err() == nil {
			m.Logger.Warn(warning, "error", err)
		}
		hasFailed = err != nil

		// Normally, wait out the rest of the interval. If work used up most of
		// it, as in a mail flood, still sleep for half as long as work took, up
		// to one interval, to leave time for other programs.
		elapsed := time.Since(start)
		delay := max(interval-elapsed, min(elapsed/2, interval))
		if hasFailed {
			delay = max(interval, retryInterval)
		}
		if !await.Sleep(ctx, delay) {
			return
		}
	}
}

// publishSenderStatus records the sender's status after each round. It preserves Stranded
// and SuspectsClone, which describe the receiver and are updated by
// [Mirror.maintain].
func (m *Mirror) publishSenderStatus(s Status) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if s.Problem == nil {
		m.lastHealthy = time.Now()
	}
	s.Stranded, s.SuspectsClone = m.status.Stranded, m.status.SuspectsClone
	m.status = s
}

// Status returns the most recent status. It never blocks on I/O.
func (m *Mirror) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()

	s := m.status
	wasRecentlyHealthy := m.lastHealthy.IsZero() || time.Since(m.lastHealthy) < problemThreshold
	switch {
	case s.IsOff || wasRecentlyHealthy:
		s.Problem = nil
	case s.Problem == nil:
		// The last round succeeded, but so long ago that the current one must be stuck.
		s.Problem = errSlow
	}
	return s
}

// Reconcile moves aside any queued mail that the other server has taken over,
// so that it isn't sent twice. Call it at boot, before Postfix starts. It
// retries until the other server responds or ctx is canceled, but fails
// immediately if the spool can't be opened.
func (m *Mirror) Reconcile(ctx context.Context) error {
	s := newSender(m)
	defer s.closeAll()

	for {
		sp, err := m.openSpool(ctx)
		if err != nil {
			return err
		}
		// Connecting moves the mail aside as part of the greeting, so there's
		// no need to run a round.
		err = s.connect(ctx, sp)
		sp.Close()
		if err == nil || !await.Sleep(ctx, roundInterval) {
			return err
		}
	}
}
