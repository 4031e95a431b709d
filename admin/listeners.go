package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// Listeners manages a member's HTTP listeners. Failing to open one, for example
// because its address isn't available yet, isn't fatal. The process runs
// without it, and the next call to Open tries again.
type Listeners struct {
	Go     func(func()) // starts a goroutine that the process waits for at shutdown
	Logger hclog.Logger

	all []*listener
}

type listener struct {
	name   string // shown to administrators in error messages
	listen func() (net.Listener, error)
	server *http.Server
	isOpen bool
}

// TrustedServer returns an HTTP server for authenticated clients. Unlike
// PublicServer, it doesn't limit the number of connections.
func TrustedServer(h http.Handler, log hclog.Logger) *http.Server {
	return &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          log.StandardLogger(nil),
	}
}

// Add registers a listener without opening it. All listeners must be added
// before the first call to Open.
func (ls *Listeners) Add(name string, server *http.Server, listen func() (net.Listener, error)) {
	ls.all = append(ls.all, &listener{name: name, listen: listen, server: server})
}

// AddSocket adds the Unix socket for the command-line tool. Only the current
// user can connect to it.
func (ls *Listeners) AddSocket(path string, h http.Handler) {
	server := TrustedServer(h, ls.Logger.Named("socket"))
	ls.Add("the admin socket", server, func() (net.Listener, error) { return Listen(path, 0o600) })
}

// AddHealth adds the unauthenticated TCP listener for health checks and metrics.
func (ls *Listeners) AddHealth(addr string, h http.Handler) {
	server := PublicServer(h, ls.Logger.Named("health"))
	ls.Add("the HTTP listener", server, func() (net.Listener, error) {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return nil, fmt.Errorf("%w; set http.listen in the configuration file to a free address", err)
		}
		return l, nil
	})
}

// AddMonitor adds the Unix socket for monitoring, which is also open to users
// in api.MonitorGroup. They aren't administrators, so the socket has the same
// protection against slow and idle clients as a public listener.
func (ls *Listeners) AddMonitor(path string, h http.Handler) {
	server := PublicServer(h, ls.Logger.Named("monitor"))
	ls.Add("the monitoring socket", server, func() (net.Listener, error) { return listenForMonitors(path) })
}

// listenForMonitors creates a socket that's accessible to the current user and
// to api.MonitorGroup, if that group exists.
func listenForMonitors(path string) (net.Listener, error) {
	group, err := user.LookupGroup(api.MonitorGroup)
	if err != nil {
		return Listen(path, 0o600) // no monitoring group on this host
	}
	l, err := Listen(path, 0o660)
	if err != nil {
		return nil, err
	}
	gid, _ := strconv.Atoi(group.Gid) // always numeric on Unix
	if err := os.Chown(path, os.Geteuid(), gid); err != nil {
		l.Close()
		return nil, fmt.Errorf("change socket group to %s: %w", group.Name, err)
	}
	return l, nil
}

// Open opens and starts serving every listener that isn't open yet, and returns
// a description of each failure. It must not be called concurrently.
func (ls *Listeners) Open() (faults []mail.MemberProblem) {
	for _, l := range ls.all {
		if l.isOpen {
			continue
		}

		opened, err := l.listen()
		if err != nil {
			faults = append(faults, mail.Problemf("http-listener", l.name, "%s is unavailable: %v", l.name, err))
			continue
		}

		l.isOpen = true
		ls.Go(func() {
			if err := l.server.Serve(opened); !errors.Is(err, http.ErrServerClosed) {
				ls.Logger.Error("server stopped unexpectedly", "server", l.name, "error", err)
			}
		})
	}
	return faults
}

// Close shuts down the listeners one at a time, in reverse order. For each, it
// waits up to timeout for requests in progress and then aborts them.
func (ls *Listeners) Close(timeout time.Duration) {
	for _, l := range slices.Backward(ls.all) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_ = l.server.Shutdown(ctx) // if this times out, Close aborts the remaining requests
		_ = l.server.Close()
		cancel()
	}
}
