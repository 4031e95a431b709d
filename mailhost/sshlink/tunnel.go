package sshlink

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"
)

// "doveadm sync" needs a TCP port to connect to. For each run, we forward a
// temporary loopback port on one host to the other's doveadm port, like "ssh
// -L" or "ssh -R". Local users can't abuse the port, because Dovecot still
// requires the shared secret.
//
// The end with the loopback port runs ForwardLocal, which opens a channel for
// each connection, and the other end handles that channel with connectDoveadm.
// ForwardRemote simply asks the SSH server to run ForwardLocal. Only the SSH
// client, the end that dialed and holds the Conn, measures the traffic.

// SSH channel types for port forwarding. Any other type names an RPC service.
const (
	// doveadmChannel carries one TCP connection to the doveadm port of the end
	// that accepts the channel. Its extra data is the address of the loopback
	// port, which is the key in tunnel.meters.
	doveadmChannel = "doveadm"
	// remoteForwardChannel asks the SSH server to open a loopback port. The
	// server sends the port's address as a line of text, and keeps the port
	// open until the client sends a line back.
	remoteForwardChannel = "forward"
)

// A tunnel provides port forwarding for either end of an SSH connection.
type tunnel struct {
	ssh ssh.Conn
	// target is this host's doveadm port, where forwarded connections end up.
	target Port
	meters *sync.Map // Meter for each running ForwardRemote call, by loopback address; empty on the SSH server
}

// A Meter is called with the number of bytes relayed through a forwarded port,
// in either direction. It may be nil, and must be safe for concurrent use.
type Meter func(bytes int)

// Write implements io.Writer by counting data and discarding it.
func (m Meter) Write(data []byte) (int, error) {
	if m != nil {
		m(len(data))
	}
	return len(data), nil
}

// ForwardLocal forwards a loopback port on this host to the other server's
// doveadm port, and calls fn with its address. When fn returns, it stops
// accepting connections and returns fn's error. Open connections are left to
// finish.
func (t tunnel) ForwardLocal(meter Meter, fn func(addr string) error) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer listener.Close()

	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			channel, _, err := t.ssh.OpenChannel(doveadmChannel, []byte(listener.Addr().String()))
			go relay(conn, channel, meter, err)
		}
	}()
	return fn(listener.Addr().String())
}

// ForwardRemote forwards a loopback port on the other server to this host's
// doveadm port, and calls fn with its address. When fn returns, it releases the
// port and returns fn's error. Canceling ctx closes the whole connection.
func (c *Conn) ForwardRemote(ctx context.Context, meter Meter, fn func(addr string) error) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()

	var addr string
	channel, _, err := c.ssh.OpenChannel(remoteForwardChannel, nil)
	if err == nil {
		defer channel.Close()
		_, err = fmt.Fscanln(channel, &addr)
	}
	if err != nil {
		return fmt.Errorf("forward a port on the peer: %w", err)
	}

	defer fmt.Fprintln(channel, "done")
	c.meters.Store(addr, meter)
	defer c.meters.Delete(addr)
	return fn(addr)
}

// serveForward is the SSH server's side of ForwardRemote.
func (t tunnel) serveForward(channel ssh.Channel) {
	defer channel.Close() // also signals a failure to the client
	_ = t.ForwardLocal(nil, func(addr string) error {
		fmt.Fprintln(channel, addr)

		// If the connection breaks, hold on to the port for a while. doveadm
		// may still be starting up, and must not send the secret to whoever
		// binds the port next.
		if _, err := fmt.Fscanln(channel, new(string)); err != nil {
			time.Sleep(peerTimeout)
		}
		return nil
	})
}

// connectDoveadm accepts a channel and connects it to this host's doveadm port.
// It rejects the channel if the port is unreachable.
func (t tunnel) connectDoveadm(request ssh.NewChannel) {
	// An empty target.BindAddr means that doveadm has no single listen address,
	// so use the SSH connection's local one.
	ownHost, _, _ := net.SplitHostPort(t.ssh.LocalAddr().String())
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(cmp.Or(t.target.BindAddr, ownHost), strconv.Itoa(t.target.Number)), peerTimeout)
	if err != nil {
		_ = request.Reject(ssh.ConnectionFailed, err.Error())
		return
	}

	// If there's no entry, meter is nil and the traffic isn't counted.
	stored, _ := t.meters.Load(string(request.ExtraData()))
	meter, _ := stored.(Meter)
	channel, _, err := request.Accept()
	go relay(conn, channel, meter, err)
}

// relay copies data both ways between conn and channel until either side
// closes. If the channel failed to open, it writes openErr to conn instead, so
// that doveadm can report it.
func relay(conn net.Conn, channel ssh.Channel, meter Meter, openErr error) {
	defer conn.Close()
	if openErr != nil {
		fmt.Fprintln(conn, openErr)
		return
	}

	go func() {
		_, _ = io.Copy(channel, io.TeeReader(conn, meter)) // doveadm will report a broken connection
		channel.Close()
	}()
	_, _ = io.Copy(conn, io.TeeReader(channel, meter))
}
