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

// The two servers keep copies of the mail that waits in each other's Postfix. Package queuemirror does that work. This file gives it
// the programs and the addresses of this host.

const (
	copiesDir    = StateDir + "/spool"
	probeTimeout = 5 * time.Second
	// queueDirLife is the time after which Postfix is asked for its queue directory again.
	queueDirLife = time.Minute
)

// ErrNoPostfix means that this host has no mail to mirror.
var ErrNoPostfix = errors.New(`mailraft is not connected to Postfix on this host; see "mailraft host connect"`)

// HasMirror reports whether this server copies the mail of its Postfix.
func (s Host) HasMirror() bool { return s.HasPostfixPair() && !s.IsMirrorOff }

// HasPostfixPair reports whether the Postfix of this server is connected, and has a peer.
func (s Host) HasPostfixPair() bool { return len(s.Postfix) > 0 && len(s.Servers) == 2 }

// NewMirror returns the mirror of this server. It trusts only the saved address of the other one, and needs no member.
func (s Host) NewMirror(log hclog.Logger) *queuemirror.Mirror {
	findQueue := new(queueFinder).find
	if !s.HasPostfixPair() { // a Postfix that is not connected must not get our files
		findQueue = func(context.Context) (string, error) { return "", ErrNoPostfix }
	}

	return &queuemirror.Mirror{
		Dir:       system.Path(copiesDir),
		IsOff:     !s.HasMirror(),
		Logger:    log,
		FindQueue: findQueue,
		Wake: func(ctx context.Context) {
			_, _ = program.Run(ctx, "", "postkick", "public", "qmgr", "I") // a stopped Postfix finds the mail when it starts
		},
		Dial: func(ctx context.Context) (queuemirror.Conn, error) {
			end, err := ReadLink(ctx)
			if err != nil {
				return nil, err
			}
			return end.Dial(ctx, s.Servers.Peer().Addr)
		},
		AnswersSMTP: func(ctx context.Context) bool {
			conn, err := system.Dial(ctx, net.JoinHostPort(s.Servers.Peer().Addr, "25"), probeTimeout)
			if err == nil {
				conn.Close()
			}
			return err == nil
		},
	}
}

// queueFinder remembers the queue directory of Postfix for a while.
type queueFinder struct {
	mu    sync.Mutex
	dir   string
	found time.Time
}

func (q *queueFinder) find(ctx context.Context) (string, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if time.Since(q.found) < queueDirLife {
		return q.dir, nil
	}

	out, err := program.Run(ctx, "", "postconf", "-hx", "queue_directory", "hash_queue_names")
	if err != nil {
		return "", err
	}
	dir, hashed, _ := strings.Cut(out, "\n")
	if err := queuemirror.CheckHashing(strings.Fields(strings.ReplaceAll(hashed, ",", " "))); err != nil {
		return "", err
	}

	q.dir, q.found = system.Path(dir), time.Now()
	return q.dir, nil
}
