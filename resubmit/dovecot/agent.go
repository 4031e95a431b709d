package dovecot

import (
	"context"
	"fmt"
	"net"
	"net/rpc"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

// The service runs on one server of a pair, but needs the files of both. So the other server has an agent, which runs
// commands for it. Dovecot starts the agent for each connection to the port after its doveadm port, so it needs no
// service of its own, and ends with Dovecot. The service must prove that it has the doveadm password, which allows as
// much as the agent does. Then they speak net/rpc, in the first channel of a tunnel.

const (
	peerTimeout   = 20 * time.Second
	lookTimeout   = 5 * time.Minute // after a start of the host, each file must be read from the disk
	secretTimeout = 3 * time.Second // short, because Dovecot starts only ten agents at a time
)

// ServeAgent runs the commands that arrive on a connection. It ends them when the connection ends.
func (s Server) ServeAgent(ctx context.Context, conn net.Conn) error {
	secret, err := readSetting(ctx, s.Config, "doveadm_password")
	if err != nil {
		return err
	}
	key, err := deriveKey(secret)
	if err != nil {
		return err
	}
	t, channels, err := acceptTunnel(conn, key)
	if err != nil {
		return nil // a check of the port, or a client with another secret, which reports that itself
	}
	if s, err = s.keepConnections(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() }) // otherwise Dovecot could not stop while the service is connected
	first, isOpen := <-channels
	if !isOpen {
		return nil
	}
	commands, _, err := first.Accept()
	if err != nil {
		return err
	}
	go func() {
		t.serve(channels, load[Options](filepath.Join(ownDir(s.Config), optionsFile)))
		cancel() // ServeConn waits for the running commands
	}()
	server := rpc.NewServer()
	_ = server.RegisterName("Agent", &agent{ctx: ctx, server: s, tunnel: t}) // fails only for a type without methods
	server.ServeConn(commands)
	return nil
}

// agent has the methods that net/rpc calls.
type agent struct {
	ctx       context.Context
	server    Server
	tunnel    tunnel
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
	if c.UsesTunnel {
		*o = *a.tunnel.runSync(a.ctx, a.server, c)
	} else if c.Name != "" || len(c.Args) > 0 {
		*o = *a.server.execute(a.ctx, c)
	}
	return nil
}

// agentConn is the service's connection to the agent. It is safe for concurrent use.
type agentConn struct {
	tunnel
	client    *rpc.Client
	locations []Location // that the agent knows; only one goroutine looks
}

// dialAgent connects to the agent of the server with this doveadm port. It returns ErrSecret if the agent has another secret.
// The agent can then reach the doveadm port that own names.
func dialAgent(ctx context.Context, peer, secret string, own Options) (*agentConn, error) {
	key, err := deriveKey(secret)
	if err != nil {
		return nil, err
	}
	host, port, _ := net.SplitHostPort(peer)
	number, _ := strconv.Atoi(port)
	conn, err := (&net.Dialer{Timeout: peerTimeout}).DialContext(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(number+1)))
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(peerTimeout))
	defer conn.SetDeadline(time.Time{})
	t, channels, err := openTunnel(conn, key)
	if err != nil {
		return nil, err // the handshake has closed conn
	}
	commands, _, err := t.OpenChannel("commands", nil)
	if err != nil {
		t.Close()
		return nil, err
	}
	go t.serve(channels, own)
	return &agentConn{tunnel: t, client: rpc.NewClient(commands)}, nil
}

func (c *agentConn) close() { c.Close() }

// CheckSecret logs in to the agent of the server with this doveadm port.
func CheckSecret(ctx context.Context, peer, secret string) error {
	c, err := dialAgent(ctx, peer, secret, Options{})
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
