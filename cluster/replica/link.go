package replica

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// link has the connections over which this member exchanges message content with one peer.
// One connection carries all uploads of new mail. It is kept open, and dialled again whenever it
// ends, so that no message waits for a handshake. Pulls of missing content use other connections,
// so that they do not delay new mail.
//
// An upload sends a new message to the peer, and a pull fetches an older one from it. A session is one connection for
// uploads. Config.Silence is how long a peer may send or accept nothing before its connection counts as failed.
type link struct {
	r    *Replica
	id   mail.MemberID
	ctx  context.Context
	stop context.CancelFunc

	mu      sync.Mutex
	addr    string
	sess    *session      // nil while there is no connection for uploads
	lostAt  time.Time     // when the last session ended, or the link was created
	changed chan struct{} // closed when sess changes
	idle    []pullConn    // kept for the next pulls
}

func newLink(r *Replica, p Peer) *link {
	l := &link{r: r, id: p.ID, addr: p.Addr, lostAt: time.Now(), changed: make(chan struct{})}
	l.ctx, l.stop = context.WithCancel(r.ctx)
	return l
}

// setAddr sets the address for later connections. Open ones stay as they are.
func (l *link) setAddr(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addr = addr
}

// session returns the current session, or nil while the peer is not connected.
func (l *link) session() *session {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sess
}

// away returns how long the peer has not been connected, or 0 if it is.
func (l *link) away() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sess != nil {
		return 0
	}
	return max(time.Since(l.lostAt), time.Nanosecond) // never 0
}

// waitSession returns the current session, and waits for one if there is none.
func (l *link) waitSession(ctx context.Context) (*session, error) {
	for {
		l.mu.Lock()
		s, changed := l.sess, l.changed
		l.mu.Unlock()
		if s != nil {
			return s, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.ctx.Done():
			return nil, ErrClosed
		}
	}
}

func (l *link) setSession(s *session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sess = s
	if s == nil {
		l.lostAt = time.Now()
	}
	close(l.changed)
	l.changed = make(chan struct{})
}

// warnInterval is how often a link repeats its warning about an unreachable peer.
const warnInterval = 10 * time.Minute

// run keeps the connection for uploads open until the link is stopped.
func (l *link) run() {
	defer l.closeIdleConns()
	pause := l.r.BackoffLeast
	var warnedAt time.Time
	for l.ctx.Err() == nil {
		conn, dec, err := l.dial(l.ctx, roleUpload)
		if err == nil {
			s := newSession(l, conn, dec)
			l.setSession(s)
			l.r.log.Info("content connection opened", "peer", l.id)
			warnedAt = time.Time{}
			begun := time.Now()
			err = s.run(l.ctx)
			l.setSession(nil)
			if time.Since(begun) > l.r.Silence { // the connection has worked, so the pauses begin again
				pause = l.r.BackoffLeast
			}
		}
		if l.ctx.Err() != nil {
			return
		}

		l.r.count.redials.Add(1)
		level := hclog.Info // a peer that starts or restarts is missing for a moment
		switch {
		case time.Since(warnedAt) < warnInterval:
			level = hclog.Debug
		case l.away() > l.r.Silence:
			level, warnedAt = hclog.Warn, time.Now()
		}
		l.r.log.Log(level, "content connection failed, will reconnect", "peer", l.id, "error", err, "in", pause)

		// The jitter prevents members that lost each other from dialling at the same
		// moments.
		await.Sleep(l.ctx, pause/2+rand.N(pause/2+1))
		pause = min(2*pause, l.r.BackoffMost)
	}
}

// dial opens a connection and exchanges hellos. It fails if another member than
// the expected one answers.
func (l *link) dial(ctx context.Context, role byte) (net.Conn, *decoder, error) {
	l.mu.Lock()
	addr := l.addr
	l.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, l.r.Silence)
	defer cancel()
	raw, err := l.r.Dial(ctx, addr)
	if err != nil {
		return nil, nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer stop()

	conn := &idleTimeoutConn{Conn: raw, read: l.r.Silence, write: l.r.Silence}
	frameSizeMax := 4 << 10 // a peer answers uploads with short frames only
	if role == rolePull {
		frameSizeMax = frameMax
	}
	dec := newDecoder(conn, frameSizeMax)
	h := hello{version: version, role: role, from: l.r.Self, to: l.id}
	if _, err = conn.Write(h.frame().append(nil)); err == nil {
		h, err = dec.hello()
	}

	switch {
	case err != nil:
	case h.version != version:
		err = fmt.Errorf("%w: peer has version %d, this member has %d", ErrProtocol, h.version, version)
	case h.from != l.id || h.to != l.r.Self || h.role != role:
		err = fmt.Errorf("%w: found member %s at %s, expected %s", ErrProtocol, h.from, addr, l.id)
	case !l.r.matchesCertificate(raw, l.id):
		err = fmt.Errorf("%w: the certificate at %s does not belong to member %s", ErrProtocol, addr, l.id)
	case !stop(): // ctx has ended and closed the connection
		err = ctx.Err()
	}
	if err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("exchange hello with %s: %w", addr, err)
	}
	return conn, dec, nil
}

// matchesCertificate reports whether the certificate of a connection belongs to
// the member that its hello names.
func (r *Replica) matchesCertificate(c net.Conn, id mail.MemberID) bool {
	if r.PeerOf == nil {
		return true
	}
	got, ok := r.PeerOf(c)
	return ok && got == id
}
