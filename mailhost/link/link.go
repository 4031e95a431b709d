// Package link is the SSH connection between the two servers of a pair.
package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"strconv"
	"sync"
	"time"

	"mailraft/internal/system"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/crypto/ssh"
)

// The host services of the two servers tell each other things that no member may learn, such as the settings of Postfix.
// So they have a link of their own: a tunnel with the secret of the pair, in which they speak net/rpc. Unlike the agent,
// the link runs no commands, and also works while Dovecot is stopped.

// linkCheckInterval is the time after which the link follows a new secret or port, or tries a taken port again. Tests shorten it.
var linkCheckInterval = 15 * time.Second

// LinkNumber returns the port of the link, which is the second one after the doveadm port.
func (p Port) LinkNumber() int { return p.Number + 2 }

// Config is what one end of the link must know. Both servers have the same port number.
type Config struct {
	Port   Port // the doveadm port of this host
	Secret string
}

// Serve lets the other server call the methods of a server of net/rpc, until ctx ends. It calls read regularly, and keeps
// its last settings if that fails.
func Serve(ctx context.Context, log hclog.Logger, read func(context.Context) (Config, error), methods *rpc.Server) {
	var open Config
	var hasWarned bool
	stop := func() {}

	for {
		// open has the settings with which the port is open now. It is zero after a failure to listen, so that the next pass
		// retries.
		wanted, err := read(ctx)
		if err == nil && wanted != open {
			stop()
			open = Config{}
			if stop, err = wanted.listen(methods); err == nil {
				open = wanted
			}
		}

		isNewFailure := err != nil && !hasWarned
		if isNewFailure && ctx.Err() == nil {
			log.Warn("cannot set up the link for the other server, will retry", "error", err)
		}
		hasWarned = err != nil

		select {
		case <-ctx.Done():
			stop()
			return
		case <-time.After(linkCheckInterval):
		}
	}
}

// listen opens the port. The function that it returns, also with an error, closes the port and its connections.
func (l Config) listen(methods *rpc.Server) (stop func(), err error) {
	key, err := DeriveKey(l.Secret)
	if err != nil {
		return func() {}, err
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(l.Port.Listen, strconv.Itoa(l.Port.LinkNumber())))
	if err != nil {
		return func() {}, err
	}

	// The number of handshakes has no limit, because strangers could use it up. Each ends after secretTimeout.
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		for ctx.Err() == nil {
			conn, err := listener.Accept()
			if err != nil {
				time.Sleep(100 * time.Millisecond) // the process may have run out of file descriptors
				continue
			}
			go serveCalls(ctx, conn, key, methods)
		}
	}()

	return func() {
		cancel()
		listener.Close()
	}, nil
}

// serveCalls answers the calls on one connection, if the client has the key.
func serveCalls(ctx context.Context, conn net.Conn, key ssh.Signer, methods *rpc.Server) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	_, channels, err := AcceptTunnel(conn, key)
	if err != nil {
		return // a check of the port, or a client with another secret, which reports that itself
	}

	for request := range channels {
		if calls, _, err := request.Accept(); err == nil {
			go methods.ServeConn(calls)
		}
	}
}

// Call calls a method on the other server, over a new connection. It returns ErrSecret if that server has another secret.
func (l Config) Call(ctx context.Context, host, method string, request, reply any) error {
	c, err := l.Dial(ctx, host)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Call(ctx, method, request, reply)
}

// lastKey has the key of the last secret. A key is costly, and a server that is down is dialled every few seconds.
var lastKey struct {
	sync.Mutex
	secret string
	key    ssh.Signer
}

func (l Config) deriveKey() (ssh.Signer, error) {
	lastKey.Lock()
	defer lastKey.Unlock()

	if lastKey.key == nil || lastKey.secret != l.Secret {
		key, err := DeriveKey(l.Secret)
		if err != nil {
			return nil, err
		}
		lastKey.secret, lastKey.key = l.Secret, key
	}
	return lastKey.key, nil
}

// Conn is a lasting connection to the other server.
type Conn struct {
	conn   net.Conn
	client *rpc.Client
}

// Dial connects to the other server. It returns ErrSecret if that server has another secret. ctx limits only the handshake.
func (l Config) Dial(ctx context.Context, host string) (_ *Conn, err error) {
	key, err := l.deriveKey()
	if err != nil {
		return nil, err
	}
	conn, err := system.Dial(ctx, net.JoinHostPort(host, strconv.Itoa(l.Port.LinkNumber())), peerTimeout)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer func() {
		if err != nil {
			conn.Close()
		}
	}()

	_ = conn.SetDeadline(time.Now().Add(peerTimeout)) // fails only if conn is closed
	t, _, err := OpenTunnel(conn, key)
	if err != nil {
		return nil, err
	}
	calls, _, err := t.OpenChannel("calls", nil)
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Time{})
	return &Conn{conn: conn, client: rpc.NewClient(calls)}, nil
}

// Call calls a method on the other server. If ctx ends meanwhile, the connection is closed.
func (c *Conn) Call(ctx context.Context, method string, request, reply any) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()

	err := c.client.Call(method, request, reply)
	if err != nil && !errors.As(err, new(rpc.ServerError)) {
		return fmt.Errorf("the connection has failed: %w", cmp.Or(ctx.Err(), err))
	}
	return err
}

// Close ends the connection and its calls. It discards a request that has not left this host yet. The kernel would otherwise
// deliver it when a cut link heals, after the requests of a newer connection.
func (c *Conn) Close() error {
	if tcp, isTCP := c.conn.(*net.TCPConn); isTCP {
		_ = tcp.SetLinger(0) // fails only if the connection is closed already
	}
	return c.conn.Close()
}
