package doveadm

import (
	"context"
	"fmt"
	"net"
	"net/rpc"
	"slices"
	"strconv"
	"time"

	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/link"
)

// The service runs on one server of a pair, but needs the files of both. So the other server has an agent, which runs
// commands for it. Dovecot starts the agent for each connection to the port after its doveadm port, so it needs no
// service of its own, and ends with Dovecot. The service must prove that it has the doveadm password, which allows as
// much as the agent does. Then they speak net/rpc, in the first channel of a tunnel.

const (
	peerTimeout = 20 * time.Second
	lookTimeout = 5 * time.Minute // after a start of the host, each file must be read from the disk
)

// ServeAgent runs the commands that arrive on a connection. It ends them when the connection ends.
// own is the doveadm port of this host.
func (s Server) ServeAgent(ctx context.Context, conn net.Conn, own link.Port) error {
	// Let the service prove that it has the secret.
	secret, err := s.ReadSetting(ctx, "doveadm_password")
	if err != nil {
		return err
	}
	key, err := link.DeriveKey(secret)
	if err != nil {
		return err
	}
	secured, channels, err := link.AcceptTunnel(conn, key)
	t := tunnel{secured}
	if err != nil {
		return nil // a check of the port, or a client with another secret, which reports that itself
	}

	stateDir, err := s.FindStateDir(ctx)
	if err != nil {
		return err
	}
	if s, err = s.KeepConnections(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() }) // otherwise Dovecot could not stop while the service is connected
	go func() {
		awaitUpdate(ctx)
		cancel() // the service connects again, and Dovecot then starts the new program
	}()

	// The first channel has the commands. Each later one leads to our doveadm port.
	first, isOpen := <-channels
	if !isOpen {
		return nil
	}
	commands, _, err := first.Accept()
	if err != nil {
		return err
	}
	go func() {
		t.serve(channels, own)
		cancel() // ServeConn waits for the running commands
	}()

	server := rpc.NewServer()
	methods := &agent{ctx: ctx, server: s, tunnel: t, surveyor: Surveyor{StateDir: stateDir}}
	_ = server.RegisterName("Agent", methods) // fails only for a type without methods
	server.ServeConn(commands)
	return nil
}

// awaitUpdate returns when the file of this program has been replaced, or some seconds after the context has ended.
func awaitUpdate(ctx context.Context) {
	for ctx.Err() == nil && !program.IsStale("self") {
		time.Sleep(5 * time.Second)
	}
}

// agent has the methods that net/rpc calls.
type agent struct {
	ctx      context.Context
	server   Server
	tunnel   tunnel
	surveyor Surveyor
}

// Survey looks at the mailboxes and the disks of this host.
func (a *agent) Survey(r SurveyRequest, found *Survey) error {
	*found = a.surveyor.Survey(r)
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

// Peer is the service's connection to the agent. It is safe for concurrent use.
type Peer struct {
	tunnel
	client    *rpc.Client
	locations []Location // that the agent knows; only one goroutine looks
}

// Dial connects to the agent of the server with this doveadm port. It returns ErrSecret if the agent has another secret.
// The agent can then reach the doveadm port that own names.
func Dial(ctx context.Context, peer, secret string, own link.Port) (*Peer, error) {
	key, err := link.DeriveKey(secret)
	if err != nil {
		return nil, err
	}

	host, port, _ := net.SplitHostPort(peer)
	number, _ := strconv.Atoi(port)
	conn, err := system.Dial(ctx, net.JoinHostPort(host, strconv.Itoa(number+1)), peerTimeout)
	if err != nil {
		return nil, err
	}

	_ = conn.SetDeadline(time.Now().Add(peerTimeout))
	defer conn.SetDeadline(time.Time{})
	secured, channels, err := link.OpenTunnel(conn, key)
	t := tunnel{secured}
	if err != nil {
		return nil, err // the handshake has closed conn
	}

	commands, _, err := t.OpenChannel("commands", nil)
	if err != nil {
		t.Close()
		return nil, err
	}
	go t.serve(channels, own)
	return &Peer{tunnel: t, client: rpc.NewClient(commands)}, nil
}

// CheckSecret logs in to the agent of the server with this doveadm port.
func CheckSecret(ctx context.Context, peer, secret string) error {
	c, err := Dial(ctx, peer, secret, link.Port{})
	if err == nil {
		c.Close()
	}
	return err
}

// call calls a method of the agent. If ctx ends first, it closes the connection, because only that ends a command.
func (p *Peer) call(ctx context.Context, method string, request, reply any) error {
	defer context.AfterFunc(ctx, func() { p.Close() })()
	if err := p.client.Call("Agent."+method, request, reply); err != nil {
		return fmt.Errorf("the connection to the peer has failed: %w", err)
	}
	return nil
}

// Execute runs a command on the other server.
func (p *Peer) Execute(ctx context.Context, command Command) ([]byte, error) {
	var o Outcome
	if err := p.call(ctx, "Execute", command, &o); err != nil {
		return nil, err
	}
	return o.unpack()
}

// SyncFrom runs "doveadm sync" on the server of this host, with the other server as its destination.
func (p *Peer) SyncFrom(ctx context.Context, local Server, command Command) ([]byte, error) {
	return p.runSync(ctx, local, command).unpack()
}

// Survey looks at the mailboxes and the disks of the other server.
func (p *Peer) Survey(ctx context.Context, r SurveyRequest) (found Survey, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()

	isKnown := slices.Equal(r.Locations, p.locations)
	p.locations = r.Locations
	if isKnown {
		r.Locations = nil
	}

	if err = p.call(ctx, "Survey", r, &found); err == nil && len(found.Fingerprints) != len(p.locations) {
		err = fmt.Errorf("the peer has looked at %d of %d mailboxes", len(found.Fingerprints), len(p.locations))
	}
	return found, err
}

// Check returns an error unless the agent answers. An open connection proves nothing, because the other host may be dead.
func (p *Peer) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	_, err := p.Execute(ctx, Command{})
	return err
}
