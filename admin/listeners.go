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

	"github.com/hashicorp/go-hclog"
)

// Listeners are the HTTP listeners of a member. A listener may fail to open, for example
// because its address is not available yet. The process runs without that listener, and Open tries again.
type Listeners struct {
	Go     func(func()) // starts background work; the process waits for it when it stops
	Logger hclog.Logger

	all []*listener
}

type listener struct {
	name   string // administrators see it in faults
	listen func() (net.Listener, error)
	server *http.Server
	isOpen bool
}

// TrustedServer returns an HTTP server for clients that are authenticated, so it does not limit their connections.
func TrustedServer(h http.Handler, log hclog.Logger) *http.Server {
	return &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          log.StandardLogger(nil),
	}
}

// Add adds a listener, which Open opens. All listeners must be added before the first call of Open.
func (ls *Listeners) Add(name string, server *http.Server, listen func() (net.Listener, error)) {
	ls.all = append(ls.all, &listener{name: name, listen: listen, server: server})
}

// AddSocket adds the socket for the command line, to which only this user can connect.
func (ls *Listeners) AddSocket(path string, h http.Handler) {
	server := TrustedServer(h, ls.Logger.Named("socket"))
	ls.Add("the admin socket", server, func() (net.Listener, error) { return Listen(path, 0o600) })
}

// AddHealth adds the TCP listener for health and metrics, which needs no authentication.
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

// AddMonitor adds the socket for monitoring, to which api.MonitorGroup can also connect. Those users are not
// administrators, so the server has the same limits against slow and idle clients as one that strangers can reach.
func (ls *Listeners) AddMonitor(path string, h http.Handler) {
	server := PublicServer(h, ls.Logger.Named("monitor"))
	ls.Add("the monitoring socket", server, func() (net.Listener, error) { return listenForMonitors(path) })
}

// listenForMonitors opens a socket to which this user and api.MonitorGroup, if it exists, can connect.
func listenForMonitors(path string) (net.Listener, error) {
	group, err := user.LookupGroup(api.MonitorGroup)
	if err != nil {
		return Listen(path, 0o600) // this host has no users for monitoring
	}
	l, err := Listen(path, 0o660)
	if err != nil {
		return nil, err
	}
	gid, _ := strconv.Atoi(group.Gid) // always a number on Unix
	if err := os.Chown(path, os.Geteuid(), gid); err != nil {
		l.Close()
		return nil, fmt.Errorf("change socket group to %s: %w", group.Name, err)
	}
	return l, nil
}

// Open opens and serves the listeners that are closed, and describes those that stay closed.
// It must not be called concurrently.
func (ls *Listeners) Open() (faults []string) {
	for _, l := range ls.all {
		if l.isOpen {
			continue
		}

		opened, err := l.listen()
		if err != nil {
			faults = append(faults, fmt.Sprintf("%s is unavailable: %v", l.name, err))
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

// Close closes all listeners. The running requests of each listener get the given time to finish.
func (ls *Listeners) Close(wait time.Duration) {
	for _, l := range slices.Backward(ls.all) {
		ctx, cancel := context.WithTimeout(context.Background(), wait)
		_ = l.server.Shutdown(ctx) // after a timeout, Close ends the requests
		_ = l.server.Close()
		cancel()
	}
}
