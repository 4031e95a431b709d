package dovecot

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"slices"
	"strconv"
	"sync"
	"time"
)

// The service runs on one server of a pair, but needs the files of both. So the other server has an agent, which runs
// commands for it. Dovecot starts the agent for each connection to the port after its doveadm port, so it needs no
// service of its own, and ends with Dovecot. The agent asks for the doveadm password, which allows as much as it does.
//
// The service sends the SHA-256 of the password. The agent answers with one byte, and then speaks net/rpc.

const (
	secretAccepted = '+'
	secretRefused  = '-'

	peerTimeout   = 20 * time.Second
	lookTimeout   = 5 * time.Minute // after a start of the host, each file must be read from the disk
	secretTimeout = 3 * time.Second // short, because Dovecot starts only ten agents at a time
)

// ErrSecret means that the other server has another doveadm password.
var ErrSecret = errors.New("the secret is wrong")

// ServeAgent runs the commands that arrive on a connection. It ends them when the connection ends.
func (s Server) ServeAgent(ctx context.Context, conn net.Conn) error {
	var given [sha256.Size]byte
	_ = conn.SetReadDeadline(time.Now().Add(secretTimeout)) // fails only if conn is closed
	if _, err := io.ReadFull(conn, given[:]); err != nil {
		return nil // a check of the port
	}
	secret, err := readSetting(ctx, s.Config, "doveadm_password")
	if err != nil {
		return err
	}
	if want := sha256.Sum256([]byte(secret)); secret == "" || subtle.ConstantTimeCompare(given[:], want[:]) != 1 {
		_, _ = conn.Write([]byte{secretRefused})
		return fmt.Errorf("refused %s: %w", conn.RemoteAddr(), ErrSecret)
	}
	_, _ = conn.Write([]byte{secretAccepted})
	_ = conn.SetDeadline(time.Time{})
	if s, err = s.keepConnections(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() }) // otherwise Dovecot could not stop while the service is connected
	server := rpc.NewServer()
	if err := server.RegisterName("Agent", &agent{ctx: ctx, server: s}); err != nil {
		return err
	}
	server.ServeConn(watchedConn{Conn: conn, onEnd: cancel})
	return nil
}

// agent has the methods that net/rpc calls.
type agent struct {
	ctx       context.Context
	server    Server
	locations []Location // of the last call of Look
}

// Look takes the fingerprints of mailboxes. Without locations it uses the last ones, so that they rarely cross the network.
func (a *agent) Look(locations []Location, found *[]Fingerprint) error {
	if locations != nil {
		a.locations = locations
	}
	*found = takeFingerprints(a.locations)
	return nil
}

// Execute runs a command. The zero command only shows that the agent works.
func (a *agent) Execute(c Command, o *Outcome) error {
	if c.Name != "" || len(c.Args) > 0 {
		*o = *a.server.execute(a.ctx, c)
	}
	return nil
}

// watchedConn calls onEnd as soon as reading fails, because ServeConn first waits for the running commands.
type watchedConn struct {
	net.Conn
	onEnd func()
}

// Read implements io.Reader.
func (c watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil {
		c.onEnd()
	}
	return n, err
}

// agentConn is the service's connection to the agent. It is safe for concurrent use.
type agentConn struct {
	client    *rpc.Client
	ownHost   string // the address by which the other server reaches this one
	close     func()
	locations []Location // that the agent knows; only one goroutine looks
}

// dialAgent connects to the agent of the server with this doveadm port. It returns ErrSecret if the agent refuses the secret.
func dialAgent(ctx context.Context, peer, secret string) (*agentConn, error) {
	host, port, _ := net.SplitHostPort(peer)
	number, _ := strconv.Atoi(port)
	conn, err := (&net.Dialer{Timeout: peerTimeout}).DialContext(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(number+1)))
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(peerTimeout))
	hash := sha256.Sum256([]byte(secret))
	_, _ = conn.Write(hash[:]) // the read shows a failure
	var answer [1]byte
	if _, err = io.ReadFull(conn, answer[:]); err == nil && answer[0] != secretAccepted {
		err = ErrSecret
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	_ = conn.SetDeadline(time.Time{})
	c := &agentConn{client: rpc.NewClient(conn), close: sync.OnceFunc(func() { conn.Close() })}
	c.ownHost, _, _ = net.SplitHostPort(conn.LocalAddr().String())
	return c, nil
}

// CheckSecret logs in to the agent of the server with this doveadm port.
func CheckSecret(ctx context.Context, peer, secret string) error {
	c, err := dialAgent(ctx, peer, secret)
	if err == nil {
		c.close()
	}
	return err
}

// call calls a method of the agent. If ctx ends first, it closes the connection, because only that ends a command.
func (c *agentConn) call(ctx context.Context, method string, request, reply any) error {
	defer context.AfterFunc(ctx, c.close)()
	if err := c.client.Call("Agent."+method, request, reply); err != nil {
		return fmt.Errorf("the connection to the peer has failed: %w", err)
	}
	return nil
}

// execute runs a command on the other server.
func (c *agentConn) execute(ctx context.Context, command Command) ([]byte, error) {
	var o Outcome
	if err := c.call(ctx, "Execute", command, &o); err != nil {
		return nil, err
	}
	return o.unpack()
}

// takeFingerprints looks at mailboxes of the other server.
func (c *agentConn) takeFingerprints(ctx context.Context, locations []Location) (found []Fingerprint, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	changed := locations
	if slices.Equal(locations, c.locations) {
		changed = nil
	}
	c.locations = locations
	err = c.call(ctx, "Look", changed, &found)
	return found[:min(len(found), len(locations))], err
}

// check returns an error unless the agent answers. An open connection proves nothing, because the other host may be dead.
func (c *agentConn) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	_, err := c.execute(ctx, Command{})
	return err
}
