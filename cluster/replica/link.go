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

// peerLink manages this member's outgoing connections to one peer.
//
// All uploads share a single connection, the session. It's kept open and
// redialed whenever it fails, so that new mail doesn't have to wait for a
// handshake. Pulls use a separate pool of connections, so that fetching missing
// content doesn't delay new mail.
type peerLink struct {
	replica *Replica
	id      mail.MemberID
	ctx     context.Context
	stop    context.CancelFunc

	mu             sync.Mutex
	addr           string
	sess           *session      // upload connection; nil while disconnected
	disconnectedAt time.Time     // when the last session ended, or else when the link was created
	sessChanged    chan struct{} // closed and replaced whenever sess changes
	idlePullConns  []pullConn    // pull connections available for reuse
}

func newLink(r *Replica, p Peer) *peerLink {
	l := &peerLink{replica: r, id: p.ID, addr: p.Addr, disconnectedAt: time.Now(), sessChanged: make(chan struct{})}
	l.ctx, l.stop = context.WithCancel(r.ctx)
	return l
}

// setAddr sets the address for future connections. Open connections aren't affected.
func (l *peerLink) setAddr(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addr = addr
}

// currentSession returns the current session, or nil if the peer is disconnected.
func (l *peerLink) currentSession() *session {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sess
}

// downtime returns how long the peer has been disconnected, or 0 if it's connected.
func (l *peerLink) downtime() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sess != nil {
		return 0
	}
	return max(time.Since(l.disconnectedAt), time.Nanosecond) // 0 would mean connected
}

// waitSession returns the current session, waiting for the peer to connect if
// necessary.
func (l *peerLink) waitSession(ctx context.Context) (*session, error) {
	for {
		l.mu.Lock()
		s, changed := l.sess, l.sessChanged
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

func (l *peerLink) setSession(s *session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sess = s
	if s == nil {
		l.disconnectedAt = time.Now()
	}
	close(l.sessChanged)
	l.sessChanged = make(chan struct{})
}

// warnInterval is the minimum time between warnings about an unreachable peer.
const warnInterval = 10 * time.Minute

// run maintains the upload connection until the link is stopped, reconnecting
// with exponential backoff.
func (l *peerLink) run() {
	defer l.closeIdleConns()
	backoff := l.replica.MinBackoff
	var warnedAt time.Time
	for l.ctx.Err() == nil {
		conn, dec, err := l.dial(l.ctx, roleUpload)
		if err == nil {
			s := newSession(l, conn, dec)
			l.setSession(s)
			l.replica.log.Info("content connection opened", "peer", l.id)
			warnedAt = time.Time{}
			start := time.Now()
			err = s.run(l.ctx)
			l.setSession(nil)
			if time.Since(start) > l.replica.IdleTimeout { // it outlasted the idle timeout, so it was healthy
				backoff = l.replica.MinBackoff
			}
		}
		if l.ctx.Err() != nil {
			return
		}

		l.replica.count.redials.Add(1)
		level := hclog.Info // brief outages are normal while a peer starts or restarts
		switch {
		case time.Since(warnedAt) < warnInterval:
			level = hclog.Debug
		case l.downtime() > l.replica.IdleTimeout:
			level, warnedAt = hclog.Warn, time.Now()
		}
		l.replica.log.Log(level, "content connection failed, will reconnect", "peer", l.id, "error", err, "in", backoff)

		// Add jitter so that members don't redial in lockstep.
		await.Sleep(l.ctx, backoff/2+rand.N(backoff/2+1))
		backoff = min(2*backoff, l.replica.MaxBackoff)
	}
}

// dial connects to the peer and exchanges hello frames. role is roleUpload or
// rolePull, and tells the peer what the connection is for. dial fails if the
// address turns out to belong to a different member.
func (l *peerLink) dial(ctx context.Context, role byte) (net.Conn, *decoder, error) {
	l.mu.Lock()
	addr := l.addr
	l.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, l.replica.IdleTimeout)
	defer cancel()
	raw, err := l.replica.Dial(ctx, addr)
	if err != nil {
		return nil, nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	// Closing the connection interrupts the hello exchange if ctx is done first.
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer stop()

	conn := &idleTimeoutConn{Conn: raw, readTimeout: l.replica.IdleTimeout, writeTimeout: l.replica.IdleTimeout}
	maxFrameSize := 4 << 10 // the peer only sends small responses and pings on an upload connection
	if role == rolePull {
		maxFrameSize = maxFrame
	}
	dec := newDecoder(conn, maxFrameSize)
	h := hello{version: version, role: role, from: l.replica.Self, to: l.id}
	if _, err = conn.Write(h.frame().append(nil)); err == nil {
		h, err = dec.readHello()
	}

	switch {
	case err != nil:
	case h.version != version:
		err = fmt.Errorf("%w: peer has version %d, this member has %d", ErrProtocol, h.version, version)
	case h.from != l.id || h.to != l.replica.Self || h.role != role:
		err = fmt.Errorf("%w: found member %s at %s, expected %s", ErrProtocol, h.from, addr, l.id)
	case !l.replica.matchesCertificate(raw, l.id):
		err = fmt.Errorf("%w: the certificate at %s does not belong to member %s", ErrProtocol, addr, l.id)
	case !stop(): // too late to cancel the AfterFunc, which is closing the connection
		err = ctx.Err()
	}
	if err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("exchange hello with %s: %w", addr, err)
	}
	return conn, dec, nil
}

// matchesCertificate reports whether the peer certificate on c belongs to
// member id. It always returns true if Config.PeerOf is nil.
func (r *Replica) matchesCertificate(c net.Conn, id mail.MemberID) bool {
	if r.PeerOf == nil {
		return true
	}
	got, ok := r.PeerOf(c)
	return ok && got == id
}
