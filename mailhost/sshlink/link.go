// Package sshlink implements the SSH connection (RFC 4251) between the two
// Dovecot servers of a replicated pair. It carries net/rpc calls, and forwards
// ports so that "doveadm sync" can reach the other server's doveadm port, where
// Dovecot accepts administrative commands.
//
// Each server runs a [Server], and uses [Config.Dial] to open a [Conn] to the
// other. The link has no port setting of its own. A [Port] or peer address
// always names the doveadm port, and the link listens one above it.
//
// Every RPC service gets its own SSH channel, with the service name as the
// channel type. Two more channel types implement port forwarding, which both
// ends share as a tunnel (tunnel.go). We never send SSH channel requests, so
// the code ignores the Go channels that would deliver them.
//
// The link grants root access to the other server, so its key is derived from
// the pair's shared secret (the doveadm password), which no cluster member
// knows. We can't use the cluster's own TLS port, because the witness, which
// must not have that access, holds the CA's key. Dovecot's TLS won't do either:
// "ssl = no" disables it on every port, its certificates would have to name the
// hosts' addresses, and doveadm has only one list of trusted CAs.
package sshlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"strconv"
	"strings"
	"sync"

	"mailraft/internal/system"
)

// A Port identifies a server's doveadm listener.
type Port struct {
	BindAddr string // address that both doveadm and the link bind to; empty if they aren't limited to one
	Number   int
}

// LinkNumber returns the link's port number, which is the doveadm port plus one.
func (p Port) LinkNumber() int { return p.Number + 1 }

// Config configures one end of the link.
type Config struct {
	Port Port // this host's doveadm port
	// Secret is the doveadm password. Both ends derive the same SSH key from
	// it, and accept no other key.
	Secret string
	// AllowedLocalAddrs further restricts the local addresses on which the link's
	// server accepts connections. It has the format of Dovecot's "listen"
	// setting. Empty means no restriction.
	AllowedLocalAddrs string
}

// A Conn is a connection to the other server. The embedded tunnel provides its
// port forwarding. It is safe for concurrent use.
type Conn struct {
	tunnel
	conn net.Conn

	mu      sync.Mutex
	clients map[string]*rpc.Client // by service name
}

// Dial connects to the other server. peer is the host:port of its doveadm
// listener, or just the host if both servers use the same port. The error wraps
// [ErrSecret] if the secrets don't match. Once Dial has returned, canceling ctx
// has no effect on the connection.
func (c Config) Dial(ctx context.Context, peer string) (*Conn, error) {
	key, err := deriveKey(c.Secret)
	if err != nil {
		return nil, err
	}

	port := c.Port
	if host, number, err := net.SplitHostPort(peer); err == nil {
		peer = host
		port.Number, _ = strconv.Atoi(number) // an invalid port becomes 0, so the connection fails
	}
	conn, err := system.Dial(ctx, net.JoinHostPort(peer, strconv.Itoa(port.LinkNumber())), peerTimeout)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	sshConn, channels, err := clientHandshake(conn, key)
	if err != nil {
		return nil, err // a failed handshake closes conn
	}

	// The other server opens a channel back to us for each connection to a port
	// that we've forwarded with ForwardRemote. The loop ends when the SSH
	// connection closes.
	t := tunnel{ssh: sshConn, target: c.Port, meters: new(sync.Map)}
	go func() {
		for request := range channels {
			t.connectDoveadm(request)
		}
	}()
	return &Conn{tunnel: t, conn: conn, clients: map[string]*rpc.Client{}}, nil
}

// Call dials peer, calls method and closes the connection.
func (c Config) Call(ctx context.Context, peer, method string, request, reply any) error {
	conn, err := c.Dial(ctx, peer)
	if err != nil {
		return err
	}
	defer conn.Close()
	return conn.Call(ctx, method, request, reply)
}

// Call calls method, given as "Service.Method", on the other server. An error
// from the method itself is returned as an [rpc.ServerError]. Canceling ctx
// closes the whole connection, since net/rpc has no other way to abort a call.
func (c *Conn) Call(ctx context.Context, method string, request, reply any) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()

	service, _, _ := strings.Cut(method, ".")
	client, err := c.openClient(service)
	if err == nil {
		err = client.Call(method, request, reply)
	}
	if err != nil && !errors.As(err, new(rpc.ServerError)) {
		return fmt.Errorf("connection to peer failed: %w", cmp.Or(ctx.Err(), err))
	}
	return err
}

// openClient returns the RPC client for service, opening its channel on first use.
func (c *Conn) openClient(service string) (*rpc.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.clients[service] == nil {
		channel, _, err := c.ssh.OpenChannel(service, nil)
		if err != nil {
			return nil, err
		}
		c.clients[service] = rpc.NewClient(channel)
	}
	return c.clients[service], nil
}

// Close closes the underlying TCP connection, which also aborts any pending
// calls and forwarded connections. It discards unsent data. Otherwise the
// kernel could deliver an old request when a network partition heals, after the
// requests from a newer connection.
func (c *Conn) Close() error {
	if tcp, isTCP := c.conn.(*net.TCPConn); isTCP {
		_ = tcp.SetLinger(0) // only fails if already closed
	}
	return c.conn.Close()
}
