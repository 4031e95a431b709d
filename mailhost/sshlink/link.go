// Package sshlink is the one SSH server and client (RFC 4251) between the two servers of a pair. It carries remote procedure calls,
// and forwards ports for "doveadm sync". Each service of net/rpc has a channel of its own, whose type is the name of the service.
//
// The link gives root on the other server, so its key comes from the secret of the pair, which no member knows. The cluster port
// cannot replace it, because the witness has the key of the CA. Neither can Dovecot's own TLS: it is off for all ports if a site
// has "ssl = no", its certificates must name the addresses of the hosts, and doveadm has only one list of CAs.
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

// Port is the doveadm port of a server.
type Port struct {
	Listen string // its address; empty: all addresses
	Number int
}

// LinkNumber returns the port of the link, which follows the doveadm port.
func (p Port) LinkNumber() int { return p.Number + 1 }

// Config is what one end of the link must know.
type Config struct {
	Port   Port // of this host
	Secret string
	// Addresses are those at which the server answers, in the form of Dovecot's setting "listen". Empty means all.
	Addresses string
}

// Conn is a connection to the other server. It is safe for concurrent use.
type Conn struct {
	tunnel
	conn net.Conn

	mu      sync.Mutex
	clients map[string]*rpc.Client // by the name of the service
}

// Dial connects to the other server. peer is HOST:PORT of its doveadm port, or only HOST if both servers have the same port.
// Dial returns ErrSecret if that server has another secret. ctx limits only the handshake.
func (c Config) Dial(ctx context.Context, peer string) (*Conn, error) {
	key, err := deriveKey(c.Secret)
	if err != nil {
		return nil, err
	}

	port := c.Port
	if host, number, err := net.SplitHostPort(peer); err == nil {
		peer = host
		port.Number, _ = strconv.Atoi(number) // the connection fails without a number
	}
	conn, err := system.Dial(ctx, net.JoinHostPort(peer, strconv.Itoa(port.LinkNumber())), peerTimeout)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	secured, channels, err := logIn(conn, key)
	if err != nil {
		return nil, err // the handshake has closed conn
	}

	t := tunnel{ssh: secured, own: c.Port, meters: new(sync.Map)}
	go func() {
		for request := range channels {
			t.connectDoveadm(request)
		}
	}()
	return &Conn{tunnel: t, conn: conn, clients: map[string]*rpc.Client{}}, nil
}

// Call calls a method on the other server, over a new connection.
func (c Config) Call(ctx context.Context, peer, method string, request, reply any) error {
	conn, err := c.Dial(ctx, peer)
	if err != nil {
		return err
	}
	defer conn.Close()
	return conn.Call(ctx, method, request, reply)
}

// Call calls a method on the other server. If ctx ends meanwhile, it closes the connection, because only that cancels a call.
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

// Close ends the connection and its calls. It discards a request that has not left this host yet. The kernel would otherwise
// deliver it when a cut link heals, after the requests of a newer connection.
func (c *Conn) Close() error {
	if tcp, isTCP := c.conn.(*net.TCPConn); isTCP {
		_ = tcp.SetLinger(0) // fails only if the connection is closed already
	}
	return c.conn.Close()
}
