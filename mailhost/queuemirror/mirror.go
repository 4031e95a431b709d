// Package queuemirror replicates the queue of Postfix asynchronously. It gives the mail that waits in Postfix a copy on the other
// server, which sends it if this server is lost.
//
// It never parses a queue file, and Postfix never waits for it. DESIGN.md has the reasons for the order of its steps.
//
// The package uses these words:
//   - A spool is the queue directory of one Postfix. It has a random id, so that a new disk is another spool.
//   - A copy is one queue file with its logs, stored on the other server. A set has all copies of one spool.
//   - A session begins when the sender greets the other server. In it, the sender updates the set in a round each second.
//   - In a takeover, a server gives the copies of a set to its own Postfix. Each copy is then replaced by a note, which orders
//     the first server to move its file aside if it returns.
//   - A set is current if its server has failed soon after the last round. Otherwise it may be stale, because that server may
//     have sent or deleted the mail since. A set that waits for a takeover is stranded.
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

// Each server has both roles: it sends the files of its own Postfix (sender.go), and stores the copies of the other server
// (store.go). This file has the loops of the service, and their status.

const (
	roundInterval  = time.Second
	retryInterval  = 2 * time.Second // after a failed round
	tendInterval   = 5 * time.Second // between two looks at the copies of a silent server
	expireInterval = time.Hour       // between two looks for expired files, while the mirror is off

	// troubleAfter is how long mail may lack a copy before that is a fault. A restart of either service must fit into it.
	troubleAfter = 90 * time.Second
)

// Mirror is one server. Set its exported fields before the first call. It is safe for concurrent use, also by several processes.
type Mirror struct {
	Dir    string // has the copies of the other server
	IsOff  bool   // the server neither sends nor stores copies
	Logger hclog.Logger

	// LostAfter is how long a dead server is waited for, at least a minute. Zero means an hour.
	LostAfter time.Duration

	// FindQueue returns the queue directory of Postfix, or the error of CheckHashing.
	FindQueue func(context.Context) (string, error)
	// Wake lets Postfix look for new mail.
	Wake func(context.Context)
	// Dial connects to the other server, which must prove that it has the secret of the pair.
	Dial func(context.Context) (Conn, error)
	// AskQuorum returns the state of the member that the other server has had at a time.
	AskQuorum func(ctx context.Context, at time.Time) MemberState
	// AnswersSMTP reports whether port 25 of the other server is open.
	AnswersSMTP func(context.Context) bool

	beforeStep  func(step) error // lets tests end the process at each access to a disk
	pretendFree func() int64     // lets tests replace the free bytes of the disk

	storeMu            sync.Mutex // guards Dir, together with a lock for other processes, and the next fields
	session, peerSpool string     // of the last greeting
	usedBytes          int64      // the room that the set of the session takes
	memberUpSince      time.Time  // zero unless the other server's member runs while its service is silent

	mu          sync.Mutex
	status      Status
	lastHealthy time.Time // when all waiting mail last had a copy
}

// Conn is a lasting connection to the other server.
type Conn interface {
	Call(ctx context.Context, method string, request, reply any) error
	Close() error
}

// MemberState is the state of a member as a quorum sees it.
type MemberState int

// The states of a member.
const (
	MemberUnknown MemberState = iota // there is no quorum, or the member was removed
	MemberUp
	MemberDown // no member of the quorum reaches it
)

// Status has the numbers that the boundary may learn.
type Status struct {
	IsOff     bool // on this server or on the other one
	IsCounted bool // the next two numbers are known
	Waiting   int  // messages in this Postfix
	Uncopied  int  // those of them that have waited for five seconds, and have no copy
	Stranded  int  // copies of a server or spool that seems to be lost
	// SuspectsClone means that some of them are waiting because the same spool was lost repeatedly.
	SuspectsClone bool
	// Trouble is the reason why mail has lacked a copy for some time. It is nil otherwise, and its text names no file.
	Trouble error
}

// The reasons for Status.Trouble. The status prints them after "the mail gets no copy".
var (
	errNoAnswer = errors.New("mailraft-host on the other server is not responding or cannot store messages")
	errNoQueue  = errors.New("cannot read the Postfix queue")
	errNoRoom   = errors.New("too much queued mail, or not enough space on the other server")
	errSkipped  = errors.New("some queue files are unreadable, too large, or not being picked up by Postfix")
	errSlow     = errors.New("mirroring is too slow")
	errHashed   = errors.New("hash_queue_names in Postfix must not include incoming, hold, bounce or trace")
)

// digest is the hash of an encoded message. The zero value stands for no message.
type digest [sha256.Size]byte

// Register lets the other server send its copies.
func (m *Mirror) Register(ctx context.Context, methods *rpc.Server) {
	_ = methods.RegisterName("Spool", &receiver{ctx: ctx, mirror: m}) // fails only for a type without methods
}

// Run copies the mail of this server, and takes over that of a lost one, until ctx ends.
func (m *Mirror) Run(ctx context.Context) {
	m.publish(Status{IsOff: m.IsOff})
	if m.IsOff {
		m.repeat(ctx, "cannot delete expired files, will retry", expireInterval, func(ctx context.Context) error {
			return m.useStore(func(st store) error { return st.expireOld(ctx) })
		})
		return
	}

	// The copies of the other server are tended beside the rounds, because a round can wait long for that server.
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		m.repeat(ctx, "cannot maintain the mirror of the other server's queue, will retry", tendInterval, m.tend)
	})

	s := newSender(m)
	defer s.reset()
	m.repeat(ctx, "cannot mirror the Postfix queue, will retry", roundInterval, s.runRound)
}

// repeat runs work at each interval, and logs only the first of a series of failures.
func (m *Mirror) repeat(ctx context.Context, warning string, interval time.Duration, work func(context.Context) error) {
	var hasFailed bool
	for {
		began := time.Now()
		err := work(ctx)
		isFirstFailure := err != nil && !hasFailed
		if isFirstFailure && ctx.Err() == nil {
			m.Logger.Warn(warning, "error", err)
		}
		hasFailed = err != nil

		// A flood must leave time for the other programs. So a long run is followed by a pause of half its time, up to one interval.
		took := time.Since(began)
		pause := max(interval-took, min(took/2, interval))
		if hasFailed {
			pause = max(interval, retryInterval)
		}
		if !await.Sleep(ctx, pause) {
			return
		}
	}
}

// publish records the numbers of the sender.
func (m *Mirror) publish(s Status) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if s.Trouble == nil {
		m.lastHealthy = time.Now()
	}
	s.Stranded, s.SuspectsClone = m.status.Stranded, m.status.SuspectsClone
	m.status = s
}

// Status returns the present numbers. It does not wait for a disk.
func (m *Mirror) Status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()

	s := m.status
	wasHealthyLately := m.lastHealthy.IsZero() || time.Since(m.lastHealthy) < troubleAfter
	switch {
	case s.IsOff || wasHealthyLately:
		s.Trouble = nil
	case s.Trouble == nil:
		// The last round was healthy, but that is long ago, so the present round does not end.
		s.Trouble = errSlow
	}
	return s
}

// Fence moves the mail aside that the other server has taken over. It tries until that server answers, or until ctx ends.
func (m *Mirror) Fence(ctx context.Context) error {
	s := newSender(m)
	defer s.reset()

	for {
		sp, err := m.openSpool(ctx)
		if err != nil {
			return err
		}
		err = s.connect(ctx, sp)
		sp.Close()
		if err == nil || !await.Sleep(ctx, roundInterval) {
			return err
		}
	}
}
