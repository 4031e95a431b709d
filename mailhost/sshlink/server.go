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

// reloadInterval is how often the server checks for a new configuration, or
// retries after failing to listen. Tests shorten it.
var reloadInterval = 15 * time.Second

// A Server is the listening end of the link.
type Server struct {
	Logger hclog.Logger
	// ReadConfig is polled for configuration changes. If it fails, the server
	// keeps its current configuration.
	ReadConfig func(context.Context) (Config, error)
	// Methods serves the RPC services that are shared by all connections.
	Methods *rpc.Server
	// Subsystems holds the handlers for services that need per-connection
	// state, by service name. They take precedence over Methods.
	Subsystems map[string]Subsystem
}

// A Subsystem serves one SSH channel. from is the client's IP address, and ctx
// is canceled when the connection closes.
type Subsystem func(ctx context.Context, channel io.ReadWriteCloser, from string)

// Serve accepts connections from the other server until ctx is canceled. When
// the configuration changes, it closes all connections and listens again.
// Errors are logged and retried.
func (s Server) Serve(ctx context.Context) {
	var current Config
	var wasFailing bool
	stop := func() {}

	for {
		// current is zero when we aren't listening, so that a failed listen is retried.
		wanted, err := s.ReadConfig(ctx)
		if err == nil && wanted != current {
			stop()
			current = Config{}
			if stop, err = s.listen(wanted); err == nil {
				current = wanted
			}
		}

		isNewFailure := err != nil && !wasFailing
		if isNewFailure && ctx.Err() == nil {
			s.Logger.Warn("cannot set up link to the other server, will retry", "error", err)
		}
		wasFailing = err != nil

		select {
		case <-ctx.Done():
			stop()
			return
		case <-time.After(reloadInterval):
		}
	}
}

// listen starts accepting connections on the link's port. The stop function
// closes the listener and all connections, and waits for their subsystems to
// return. It's never nil, even on error.
func (s Server) listen(c Config) (stop func(), err error) {
	key, err := deriveKey(c.Secret)
	if err != nil {
		return func() {}, err
	}
	networks, err := resolveAddresses(c.AllowedLocalAddrs)
	if err != nil {
		return func() {}, err
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(c.Port.BindAddr, strconv.Itoa(c.Port.LinkNumber())))
	if err != nil {
		return func() {}, err
	}

	// Don't limit concurrent handshakes, or untrusted clients could use up the
	// slots and lock out the other server. serverHandshakeTimeout bounds each
	// one instead.
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	running.Go(func() {
		for ctx.Err() == nil {
			conn, err := listener.Accept()
			if err != nil {
				await.Sleep(ctx, 100*time.Millisecond) // we may be out of file descriptors
				continue
			}

			// Filter by local address, because the site's firewall may only
			// protect the addresses that Dovecot listens on
			// (AllowedLocalAddrs). We can't bind to them individually, since
			// some may not exist yet.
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

// resolveAddresses converts a Config.AllowedLocalAddrs list, such as
// "192.0.2.1, [::1], mail.example.com", to prefixes. A wildcard covers its
// entire address family: "*" for IPv4 and "::" for IPv6. An empty list covers
// both.
func resolveAddresses(list string) (networks []netip.Prefix, err error) {
	normalizer := strings.NewReplacer("*", net.IPv4zero.String(), ",", " ", "[", "", "]", "")
	for name := range strings.FieldsSeq(normalizer.Replace(cmp.Or(list, "*, ::"))) {
		addrs, err := net.LookupHost(name)
		if err != nil {
			return nil, err
		}

		for _, text := range addrs {
			addr, _ := netip.ParseAddr(text) // the resolver only returns valid addresses
			bits := addr.BitLen()
			if addr.IsUnspecified() {
				bits = 0
			}
			networks = append(networks, netip.PrefixFrom(addr, bits))
		}
	}
	return networks, nil
}

// serveClient authenticates a client and serves its channels until the
// connection closes or ctx is canceled. key is both our host key and the only
// client key that we accept.
func (s Server) serveClient(ctx context.Context, conn net.Conn, key ssh.Signer, doveadmPort Port) {
	var subsystems sync.WaitGroup
	defer subsystems.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })

	sshConn, channels, err := serverHandshake(conn, key)
	if err != nil {
		return // a port probe, or a client with the wrong secret, which will report the error
	}
	// meters stays empty, because only the dialing end measures forwarded
	// traffic, but it must not be nil.
	t := tunnel{ssh: sshConn, target: doveadmPort, meters: new(sync.Map)}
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
		case kind == remoteForwardChannel:
			go t.serveForward(channel)
		case s.Subsystems[kind] != nil:
			subsystems.Go(func() { s.Subsystems[kind](ctx, channel, from) })
		default:
			go s.Methods.ServeConn(channel)
		}
	}
}

// ServeCalls serves receiver's RPC methods on stream. When the client
// disconnects, it calls cancel and waits for any running calls to return.
// cancel should cancel the context that those calls use, because net/rpc on its
// own would never tell them that the client is gone.
func ServeCalls(stream io.ReadWriteCloser, service string, receiver any, cancel context.CancelFunc) {
	server := rpc.NewServer()
	_ = server.RegisterName(service, receiver) // only fails if the type has no RPC methods
	server.ServeConn(cancelingStream{ReadWriteCloser: stream, cancel: cancel})
}

// A cancelingStream calls cancel as soon as a read fails.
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
