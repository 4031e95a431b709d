package doveadm

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"

	"mailraft/mailhost/link"

	"golang.org/x/crypto/ssh"
)

// All that the service sends between the servers passes through one encrypted connection, which speaks SSH (RFC 4251) with a
// key that both servers derive from the secret. Its first channel has the commands for the agent. Each later channel, which
// either server can open, leads to the doveadm port of the other server, and carries one run of "doveadm sync".
//
// Dovecot's own TLS cannot replace this. It is off for all ports if a site has "ssl = no", its certificates must name the
// addresses of the hosts, and doveadm has only one list of CAs for the peer and for all other servers.

// tunnel is one end of the connection between the servers. It is safe for concurrent use.
type tunnel struct{ ssh.Conn }

// serve connects each channel to the doveadm port of this host. It returns when the tunnel has ended.
func (t tunnel) serve(channels <-chan ssh.NewChannel, own link.Port) {
	// If the port has no address of its own, connect to the address at which the tunnel ends on this host.
	ownHost, _, _ := net.SplitHostPort(t.LocalAddr().String())
	for request := range channels {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(cmp.Or(own.Listen, ownHost), strconv.Itoa(own.Number)), peerTimeout)
		if err != nil {
			_ = request.Reject(ssh.ConnectionFailed, err.Error())
			continue
		}
		channel, _, err := request.Accept()
		go relay(conn, channel, err)
	}
}

// runSync runs "doveadm sync" on this host. Its destination is a port on loopback that leads to the other server, and that is
// open only meanwhile. A local user gains nothing by that port, because the other Dovecot asks for the secret.
func (t tunnel) runSync(ctx context.Context, s Server, c Command) *Outcome {
	entrance, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return &Outcome{Failure: err.Error()}
	}
	defer entrance.Close()

	go func() {
		for conn, err := entrance.Accept(); err == nil; conn, err = entrance.Accept() {
			channel, _, err := t.OpenChannel("doveadm", nil)
			go relay(conn, channel, err)
		}
	}()

	c.Args = append(c.Args, "tcp:"+entrance.Addr().String())
	return s.execute(ctx, c)
}

// relay copies in both directions until one of them ends. If the channel could not be opened, it tells doveadm why.
func relay(conn net.Conn, channel ssh.Channel, openErr error) {
	defer conn.Close()
	if openErr != nil {
		fmt.Fprintln(conn, openErr)
		return
	}

	go func() {
		_, _ = io.Copy(channel, conn) // doveadm reports a broken connection
		channel.Close()
	}()
	_, _ = io.Copy(conn, channel)
}
