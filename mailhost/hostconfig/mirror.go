package hostconfig

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"time"

	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/queuemirror"

	"github.com/hashicorp/go-hclog"
)

// This file wires package queuemirror up to the local Postfix and the peer's
// address.

const (
	mirrorDir    = StateDir + "/spool"
	probeTimeout = 5 * time.Second
	// queueDirTTL is how long we cache the location of Postfix's queue directory.
	queueDirTTL = time.Minute
)

// ErrNoPostfix means that this host has no Postfix queue to mirror.
var ErrNoPostfix = errors.New(`mailraft is not connected to Postfix on this host; see "mailraft host connect"`)

// HasMirror reports whether this server mirrors its Postfix queue to its peer.
func (s Host) HasMirror() bool { return s.HasPostfixPair() && !s.IsMirrorOff }

// HasPostfixPair reports whether this server has a peer and its Postfix is
// connected to mailraft.
func (s Host) HasPostfixPair() bool { return len(s.PostfixOriginals) > 0 && len(s.Servers) == 2 }

// NewMirror returns this server's queue mirror. The mirror only connects to the
// peer address saved in s, and works without a cluster member.
func (s Host) NewMirror(log hclog.Logger) *queuemirror.Mirror {
	findQueue := new(queueDirCache).get
	if !s.HasPostfixPair() { // never put files in the queue of a Postfix that we don't manage
		findQueue = func(context.Context) (string, error) { return "", ErrNoPostfix }
	}

	return &queuemirror.Mirror{
		Dir:      system.Path(mirrorDir),
		IsOff:    !s.HasMirror(),
		Logger:   log,
		QueueDir: findQueue,
		WakePostfix: func(ctx context.Context) {
			// Ask Postfix to scan the incoming queue. If it's stopped, it will
			// do so at startup.
			_, _ = program.Run(ctx, "" /* input */, "postkick", "public", "qmgr", "I")
		},
		Dial: func(ctx context.Context) (queuemirror.Conn, error) {
			link, err := ReadLink(ctx)
			if err != nil {
				return nil, err
			}
			return link.Dial(ctx, s.Servers.Peer().Addr)
		},
		// The mirror doesn't consider the peer dead while its SMTP port is open.
		IsPeerSMTPOpen: func(ctx context.Context) bool {
			conn, err := system.Dial(ctx, net.JoinHostPort(s.Servers.Peer().Addr, "25"), probeTimeout)
			if err == nil {
				conn.Close()
			}
			return err == nil
		},
	}
}

// queueDirCache caches the location of Postfix's queue directory. It is safe
// for concurrent use.
type queueDirCache struct {
	mu        sync.Mutex
	dir       string
	fetchedAt time.Time
}

// get returns the queue directory. It returns an error if Postfix splits a
// queue that the mirror writes to into hashed subdirectories, since Postfix
// wouldn't find the mirror's files there.
func (q *queueDirCache) get(ctx context.Context) (string, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if time.Since(q.fetchedAt) < queueDirTTL {
		return q.dir, nil
	}

	out, err := program.Run(ctx, "" /* input */, "postconf", "-hx", "queue_directory", "hash_queue_names")
	if err != nil {
		return "", err
	}
	dir, hashed, _ := strings.Cut(out, "\n")
	if err := queuemirror.CheckHashing(strings.Fields(strings.ReplaceAll(hashed, ",", " "))); err != nil {
		return "", err
	}

	q.dir, q.fetchedAt = system.Path(dir), time.Now()
	return q.dir, nil
}
