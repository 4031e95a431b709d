package sshlink

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/netip"
	"net/rpc"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"mailraft/internal/await"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/crypto/ssh"
)

// reloadInterval is the time after which the link follows a new secret or port, or tries a taken port again. Tests shorten it.
var reloadInterval = 15 * time.Second

// Server is the listening end of the link.
type Server struct {
	Logger hclog.Logger
	// ReadConfig is called regularly. If it fails, the server keeps its last settings.
	ReadConfig func(context.Context) (Config, error)
	// Methods has the services that all connections share.
	Methods *rpc.Server
	// Subsystems has the services that need to know their connection, by name.
	Subsystems map[string]Subsystem
}

// Subsystem serves one channel, which the host with the address from has opened. ctx ends with the connection.
type Subsystem func(ctx context.Context, channel io.ReadWriteCloser, from string)

// Serve answers the other server until ctx ends.
func (s Server) Serve(ctx context.Context) {
	var open Config
	var hasWarned bool
	stop := func() {}

	for {
		// open has the settings with which the port is open now. It is zero after a failure to listen, so that the next pass
		// retries.
		wanted, err := s.ReadConfig(ctx)
		if err == nil && wanted != open {
			stop()
			open = Config{}
			if stop, err = s.listen(wanted); err == nil {
				open = wanted
			}
		}

		isNewFailure := err != nil && !hasWarned
		if isNewFailure && ctx.Err() == nil {
			s.Logger.Warn("cannot set up link to the other server, will retry", "error", err)
		}
		hasWarned = err != nil

		select {
		case <-ctx.Done():
			stop()
			return
		case <-time.After(reloadInterval):
		}
	}
}

// listen opens the port. The function that it returns, also with an error, closes the port, and waits for the subsystems.
func (s Server) listen(c Config) (stop func(), err error) {
	key, err := deriveKey(c.Secret)
	if err != nil {
		return func() {}, err
	}
	networks, err := resolveAddresses(c.Addresses)
	if err != nil {
		return func() {}, err
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(c.Port.Listen, strconv.Itoa(c.Port.LinkNumber())))
	if err != nil {
		return func() {}, err
	}

	// The number of handshakes has no limit, because strangers could use it up. Each ends after secretTimeout.
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	running.Go(func() {
		for ctx.Err() == nil {
			conn, err := listener.Accept()
			if err != nil {
				await.Sleep(ctx, 100*time.Millisecond) // the process may have run out of file descriptors
				continue
			}

			// One socket serves all addresses, because some may not exist yet. The site's firewall may guard only those of Dovecot.
			local := conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap().WithZone("")
			if !slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(local) }) {
				conn.Close()
				continue
			}
			running.Go(func() { s.serveClient(ctx, conn, key, c.Port) })
		}
	})

	return func() {
		cancel()
		listener.Close()
		running.Wait()
	}, nil
}

// resolveAddresses returns the networks that Config.Addresses names.
func resolveAddresses(list string) (networks []netip.Prefix, err error) {
	normalizer := strings.NewReplacer("*", net.IPv4zero.String(), ",", " ", "[", "", "]", "")
	for name := range strings.FieldsSeq(normalizer.Replace(cmp.Or(list, "*, ::"))) {
		addrs, err := net.LookupHost(name)
		if err != nil {
			return nil, err
		}

		for _, text := range addrs {
			addr, _ := netip.ParseAddr(text) // the resolver has printed it
			bits := addr.BitLen()
			if addr.IsUnspecified() {
				bits = 0
			}
			networks = append(networks, netip.PrefixFrom(addr, bits))
		}
	}
	return networks, nil
}

// serveClient serves the channels of one connection, if the client has the key.
func (s Server) serveClient(ctx context.Context, conn net.Conn, key ssh.Signer, own Port) {
	var subsystems sync.WaitGroup
	defer subsystems.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })

	secured, channels, err := acceptClient(conn, key)
	if err != nil {
		return // a check of the port, or a client with another secret, which reports that itself
	}
	t := tunnel{ssh: secured, own: own, meters: new(sync.Map)}
	from, _, _ := net.SplitHostPort(conn.RemoteAddr().String())

	for request := range channels {
		kind := request.ChannelType()
		if kind == doveadmChannel {
			t.connectDoveadm(request)
			continue
		}

		switch channel, _, err := request.Accept(); {
		case err != nil:
			return
		case kind == forwardChannel:
			go t.forwardForClient(channel)
		case s.Subsystems[kind] != nil:
			subsystems.Go(func() { s.Subsystems[kind](ctx, channel, from) })
		default:
			go s.Methods.ServeConn(channel)
		}
	}
}

// ServeCalls serves the methods of a receiver on a stream until the client hangs up. It then calls cancel, and waits for the
// running calls. net/rpc alone would never tell them that their client is gone.
func ServeCalls(stream io.ReadWriteCloser, service string, receiver any, cancel context.CancelFunc) {
	server := rpc.NewServer()
	_ = server.RegisterName(service, receiver) // fails only for a type without methods
	server.ServeConn(cancelingStream{ReadWriteCloser: stream, cancel: cancel})
}

type cancelingStream struct {
	io.ReadWriteCloser
	cancel context.CancelFunc
}

func (s cancelingStream) Read(p []byte) (int, error) {
	n, err := s.ReadWriteCloser.Read(p)
	if err != nil {
		s.cancel()
	}
	return n, err
}
