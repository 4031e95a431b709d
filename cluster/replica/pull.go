package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"mailraft/internal/mail"
)

// This file fetches ("pulls") the content of a message that this member lacks, because it missed
// the upload or its content is damaged. It asks one peer after the other, and stores only bytes with
// the expected size and checksum.
//
// The peer answers with one frame PUT, with BEGIN, DATA and END, or with a refusal (NACK). The bytes go into a Sink,
// which writes one content to the own disk. NotAfter is the time after which the content may be deleted if no message
// refers to it.

// sharedPull is the transfer of one content, for all callers that wait for it. It
// is cancelled when no caller is left.
type sharedPull struct {
	waiters int // guarded by Replica.mu
	cancel  context.CancelFunc
	done    chan struct{}
	err     error // set before done is closed
}

// Pull fetches one content from any peer that has it. It returns when the content
// is synced here, with the expected size and checksum. Concurrent calls for the
// same content share one transfer. The error is ErrNotFound only if every peer has
// answered that it does not have the content.
func (r *Replica) Pull(ctx context.Context, want mail.Content) error {
	r.mu.Lock()
	if r.ctx.Err() != nil {
		r.mu.Unlock()
		return ErrClosed
	}

	p := r.pulls[want.ID]
	if p == nil {
		p = &sharedPull{done: make(chan struct{})}
		var pullCtx context.Context
		pullCtx, p.cancel = context.WithCancel(r.ctx)
		r.pulls[want.ID] = p
		r.wg.Go(func() { r.runPull(pullCtx, p, want) })
	}
	p.waiters++
	r.mu.Unlock()

	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
	}

	// This caller gives up. The transfer ends only if no other caller waits for it.
	r.mu.Lock()
	defer r.mu.Unlock()
	p.waiters--
	if p.waiters == 0 {
		p.cancel()
		if r.pulls[want.ID] == p { // the next caller starts a new transfer
			delete(r.pulls, want.ID)
		}
	}
	return fmt.Errorf("pull content %s: %w", want.ID, context.Cause(ctx))
}

func (r *Replica) runPull(ctx context.Context, p *sharedPull, want mail.Content) {
	defer p.cancel()
	r.count.pulls.Add(1)
	if err := r.fetchAndCommit(ctx, want); err != nil {
		r.count.pullsFailed.Add(1)
		p.err = fmt.Errorf("pull content %s: %w", want.ID, err)
	}
	r.mu.Lock()
	if r.pulls[want.ID] == p {
		delete(r.pulls, want.ID)
	}
	r.mu.Unlock()
	close(p.done)
}

// fetchAndCommit waits for a free pull slot and for the exclusive right to write the content (its
// claim), fetches the content from a peer, and commits it.
func (r *Replica) fetchAndCommit(ctx context.Context, want mail.Content) error {
	select {
	case r.pullSlots <- struct{}{}:
		defer func() { <-r.pullSlots }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	for {
		ended, ok := r.claimContent(want.ID)
		if ok {
			break
		}
		select { // an upload is writing the content
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}

	// The content may be here by now, for example from an upload that held the claim.
	if c, ok := r.Disk.Stat(want.ID); ok {
		r.endClaim(want.ID)
		if c.Size != want.Size || c.Sum != want.Sum {
			return fmt.Errorf("%w: local content has a different size or checksum", ErrExists)
		}
		return nil
	}

	sink, err := r.fetchFromPeers(ctx, &want)
	if err != nil {
		r.endClaim(want.ID)
		return err
	}

	done := make(chan error, 1)
	sink.Commit(want.NotAfter, func(err error) {
		r.endClaim(want.ID)
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// fetchFromPeers tries the peers by rank and otherwise in random order, connected ones first. It returns
// a Sink with the verified content, which the caller must commit. It sets
// want.NotAfter if that is zero.
func (r *Replica) fetchFromPeers(ctx context.Context, want *mail.Content) (Sink, error) {
	peers := slices.Clone(r.Peers())
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	slices.SortStableFunc(peers, func(a, b Peer) int { return cmp.Compare(a.Rank, b.Rank) })

	var connected, others []*link
	for _, p := range peers {
		if l := r.linkTo(p); l.session() != nil {
			connected = append(connected, l)
		} else {
			others = append(others, l)
		}
	}

	var errs []error
	for _, l := range append(connected, others...) {
		sink, err := l.fetchContent(ctx, want)
		if err == nil {
			return sink, nil
		}
		if _, isOwn := errors.AsType[diskError](err); isOwn {
			return nil, err
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if !errors.Is(err, ErrNotFound) {
			errs = append(errs, fmt.Errorf("from %s: %w", l.id, err))
		}
	}

	if len(errs) == 0 {
		return nil, fmt.Errorf("tried %d peers: %w", len(peers), ErrNotFound)
	}
	return nil, errors.Join(errs...)
}

// diskError is a failure of the own disk, as opposed to a failure of the peer or the connection.
// Trying another peer does not help.
type diskError struct{ error }

func (e diskError) Unwrap() error { return e.error }

// pullConn is a connection for pulls.
type pullConn struct {
	conn      net.Conn
	dec       *decoder
	idleSince time.Time
}

// idlePeriods is how long an unused connection is kept, as a multiple of Silence.
// It must be shorter than the time that the peer waits for the next pull.
// Config.Silence is how long a peer may be silent during a transfer.
const idlePeriods = 6

// fetchContent fetches a content from this peer. If an idle connection turns out to be
// dead, it tries the next one.
func (l *link) fetchContent(ctx context.Context, want *mail.Content) (Sink, error) {
	for {
		c, isNew, err := l.openPullConn(ctx)
		if err != nil {
			return nil, err
		}
		stop := context.AfterFunc(ctx, func() { c.conn.Close() })
		sink, state, err := l.r.receiveContent(c, want)
		if stop() && state == connReusable {
			l.keepIdle(c)
		} else {
			c.conn.Close()
		}
		diedWhileIdle := !isNew && state == connSilent // implies an error
		if !diedWhileIdle || ctx.Err() != nil {
			return sink, err
		}
	}
}

// openPullConn returns an idle connection, or a new one if there is none.
func (l *link) openPullConn(ctx context.Context) (c pullConn, isNew bool, err error) {
	l.mu.Lock()
	if n := len(l.idle); n > 0 {
		c = l.idle[n-1]
		l.idle = l.idle[:n-1]
		l.mu.Unlock()
		return c, false, nil
	}
	l.mu.Unlock()
	c.conn, c.dec, err = l.dial(ctx, rolePull)
	return c, true, err
}

func (l *link) keepIdle(c pullConn) {
	c.idleSince = time.Now()
	l.mu.Lock()
	l.idle = append(l.idle, c)
	l.mu.Unlock()
	if l.ctx.Err() != nil {
		l.closeIdleConns()
	}
}

// closeIdleConns closes the connections that were not used for a while, or all if
// the link is stopped. It does so without holding mu, because closing may wait for
// the network.
func (l *link) closeIdleConns() {
	var expired []pullConn
	l.mu.Lock()
	l.idle = slices.DeleteFunc(l.idle, func(c pullConn) bool {
		isExpired := l.ctx.Err() != nil || time.Since(c.idleSince) > idlePeriods*l.r.Silence
		if isExpired {
			expired = append(expired, c)
		}
		return isExpired
	})
	l.mu.Unlock()
	for _, c := range expired {
		c.conn.Close()
	}
}

// connState is the state of a connection after a pull.
type connState byte

const (
	connSilent   connState = iota // it failed before the peer had sent a frame
	connBroken                    // it failed later, or unread frames may follow
	connReusable                  // it can be used for another pull
)

// receiveContent requests one content and writes it to a Sink of the own disk.
func (r *Replica) receiveContent(c pullConn, want *mail.Content) (sink Sink, state connState, err error) {
	request := frame{kind: kindPull, id: want.ID, size: want.Size, sum: want.Sum}
	if _, err := c.conn.Write(request.append(nil)); err != nil {
		return nil, connSilent, fmt.Errorf("request content: %w", err)
	}

	defer func() {
		if err != nil && sink != nil {
			sink.Abort()
			sink = nil
		}
	}()

	for {
		f, err := c.dec.next()
		if err != nil {
			return sink, state, fmt.Errorf("read from peer: %w", err)
		}
		state = connBroken // until the answer is complete
		r.count.received.Add(int64(c.dec.used))

		if f.kind == kindNack && f.id == want.ID {
			return sink, connReusable, pullError(f.reason)
		}
		if sink, err = r.writeFrame(sink, f, want); err != nil {
			return sink, connBroken, err
		}
		if f.kind == kindEnd || f.kind == kindPut {
			return sink, connReusable, verifyContent(sink, f, want)
		}
	}
}

// writeFrame writes the data of one frame, and creates the Sink for the first one.
// It never writes more bytes than the content should have.
func (r *Replica) writeFrame(sink Sink, f frame, want *mail.Content) (Sink, error) {
	isFirst := f.kind == kindBegin || f.kind == kindPut
	switch {
	case f.id != want.ID || isFirst != (sink == nil):
		return sink, fmt.Errorf("%w: unexpected frame of kind %d", ErrProtocol, f.kind)
	case !isFirst && f.kind != kindData && f.kind != kindEnd:
		return sink, fmt.Errorf("%w: frame of kind %d in a pull", ErrProtocol, f.kind)
	}

	if sink == nil {
		s, err := r.Disk.Create(want.ID)
		if err != nil {
			return nil, diskError{fmt.Errorf("create content on local disk: %w", err)}
		}
		sink = s
	}

	if sink.Size()+int64(len(f.data)) > want.Size {
		return sink, errMismatch
	}
	if _, err := sink.Write(f.data); err != nil {
		return sink, diskError{fmt.Errorf("write to local disk: %w", err)}
	}
	return sink, nil
}

// verifyContent compares the received bytes and the last frame with the expected
// content.
func verifyContent(sink Sink, last frame, want *mail.Content) error {
	bytesMatch := sink.Size() == want.Size && sink.Sum() == want.Sum
	frameMatches := last.size == want.Size && last.sum == want.Sum
	if !bytesMatch || !frameMatches {
		return errMismatch
	}
	if want.NotAfter.IsZero() {
		want.NotAfter = last.notAfter
	}
	return nil
}

func pullError(reason byte) error {
	switch reason {
	case reasonNotFound:
		return ErrNotFound
	case reasonDamaged:
		return ErrDamaged
	}
	return errPeerDisk
}
