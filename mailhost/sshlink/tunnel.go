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

// "doveadm sync" needs a TCP port as its destination. So each run gets a port on loopback that leads to the doveadm port of the
// other server, as with "ssh -L" and "ssh -R". A local user gains nothing by that port, because Dovecot asks for the secret.

// These types of channels carry no calls.
const (
	doveadmChannel = "doveadm" // leads to the doveadm port of the end that accepts it; its extra data is the forwarded port
	forwardChannel = "forward" // the server sends a line with the address of a forwarded port, and the client one when it is done
)

// tunnel is either end of a connection.
type tunnel struct {
	ssh    ssh.Conn
	own    Port
	meters *sync.Map // has the Meter of each call of ForwardRemote, by the address of its port
}

// Meter counts the traffic of a forwarded port, in bytes. It may be nil, and must be safe for concurrent use.
type Meter func(bytes int)

// Write implements io.Writer.
func (m Meter) Write(data []byte) (int, error) {
	if m != nil {
		m(len(data))
	}
	return len(data), nil
}

// ForwardLocal calls use with a port on this host that leads to the other Dovecot, and returns its error.
func (t tunnel) ForwardLocal(meter Meter, use func(addr string) error) error {
	entrance, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer entrance.Close()

	go func() {
		for conn, err := entrance.Accept(); err == nil; conn, err = entrance.Accept() {
			channel, _, err := t.ssh.OpenChannel(doveadmChannel, []byte(entrance.Addr().String()))
			go relay(conn, channel, meter, err)
		}
	}()
	return use(entrance.Addr().String())
}

// ForwardRemote calls use with a port on the other server that leads to the Dovecot of this host, and returns its error.
func (c *Conn) ForwardRemote(ctx context.Context, meter Meter, use func(addr string) error) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()

	var addr string
	channel, _, err := c.ssh.OpenChannel(forwardChannel, nil)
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
	return use(addr)
}

// forwardForClient is the server's half of ForwardRemote.
func (t tunnel) forwardForClient(channel ssh.Channel) {
	defer channel.Close() // tells the client of a failure
	_ = t.ForwardLocal(nil, func(addr string) error {
		fmt.Fprintln(channel, addr)

		// If the connection breaks, doveadm may still be starting. It must not give the secret to the next owner of the port.
		if _, err := fmt.Fscanln(channel, new(string)); err != nil {
			time.Sleep(peerTimeout)
		}
		return nil
	})
}

// connectDoveadm connects a channel to the doveadm port of this host.
func (t tunnel) connectDoveadm(request ssh.NewChannel) {
	// If the port has no address of its own, connect to the address at which the link ends on this host.
	ownHost, _, _ := net.SplitHostPort(t.ssh.LocalAddr().String())
	conn, err := net.DialTimeout("tcp", net.JoinHostPort(cmp.Or(t.own.Listen, ownHost), strconv.Itoa(t.own.Number)), peerTimeout)
	if err != nil {
		_ = request.Reject(ssh.ConnectionFailed, err.Error())
		return
	}

	stored, _ := t.meters.Load(string(request.ExtraData()))
	meter, _ := stored.(Meter)
	channel, _, err := request.Accept()
	go relay(conn, channel, meter, err)
}

// relay copies in both directions until one of them ends. If the channel could not be opened, it tells doveadm why.
func relay(conn net.Conn, channel ssh.Channel, meter Meter, openErr error) {
	defer conn.Close()
	if openErr != nil {
		fmt.Fprintln(conn, openErr)
		return
	}

	go func() {
		_, _ = io.Copy(channel, io.TeeReader(conn, meter)) // doveadm reports a broken connection
		channel.Close()
	}()
	_, _ = io.Copy(conn, io.TeeReader(channel, meter))
}
