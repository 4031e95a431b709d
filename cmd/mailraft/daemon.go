package main

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
)

// daemonHandle is a running member or front end. Both are run in the same way: this file reloads their configuration after
// SIGHUP without risking an outage, and reports their state to systemd.
type daemonHandle struct {
	stop    func()
	ready   <-chan struct{} // closed when the daemon accepts mail, or when it cannot do so without the help of an operator
	restart <-chan error    // receives a reason when the daemon must be restarted; nil if that never happens
	// closedPorts returns why an SMTP listener is closed, and how many are.
	closedPorts func() (why string, n int)
	log         hclog.Logger
}

// runDaemon loads the configuration and runs a daemon until the context ends. After
// SIGHUP, it calls reload, and restarts the daemon with the new configuration. If that is
// invalid, fails to start or opens fewer listeners, it continues with the old one.
func runDaemon[C any](ctx context.Context, load, reload func() (C, error), start func(C) (daemonHandle, error)) error {
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)

	// Go ends a process that writes to a closed pipe on standard error, unless it handles the signal. Ignoring
	// it would pass that on to the programs that a member starts.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	cfg, err := load()
	if err != nil {
		return configurationError(err)
	}

	d, err := start(cfg)
	for err == nil {
		log := d.log
		go d.reportReady()

		select {
		case <-ctx.Done():
			d.stop()
			return nil
		case reason := <-d.restart:
			log.Warn("restarting", "reason", reason)
			d.stop()
			if ctx.Err() != nil {
				return nil
			}
			d, err = start(cfg)
		case <-hangup:
			d.notify("RELOADING=1")
			next, invalid := reload()
			if invalid == nil {
				log.Info("configuration loaded, restarting")
				_, closed := d.closedPorts()
				d.stop()
				if ctx.Err() != nil {
					return nil
				}

				// If the daemon does not start with the new configuration, start it with the old one again.
				if d, invalid = startWithPorts(start, next, closed); invalid == nil {
					cfg = next
				} else {
					d, err = start(cfg)
				}
			}
			if invalid != nil {
				log.Error("new configuration is invalid, keeping the previous one", "error", invalid)
			}
		}
	}
	return err
}

// startWithPorts starts a daemon. If more than the given number of its listeners are closed, it
// stops the daemon and returns the reason as an error.
func startWithPorts[C any](start func(C) (daemonHandle, error), cfg C, closedMax int) (daemonHandle, error) {
	d, err := start(cfg)
	if err != nil {
		return d, err
	}
	if why, closed := d.closedPorts(); closed > closedMax {
		d.stop()
		return d, errors.New(why)
	}
	return d, nil
}

// readyTime limits how long "systemctl restart" waits. A member accepts no mail while too few
// others run, for example if it is the first one after a power failure. That is no reason to let
// the start fail.
const readyTime = 15 * time.Second

// reportReady reports to systemd that the service is ready, when it accepts mail or readyTime has
// passed.
func (d daemonHandle) reportReady() {
	select {
	case <-d.ready:
	case <-time.After(readyTime):
		d.log.Warn("started but not accepting mail yet: too few members are running; see: mailraft status")
	}
	d.notify("READY=1")
}

// notify sends a state to systemd, and logs an error.
func (d daemonHandle) notify(state string) {
	if err := notifySystemd(state); err != nil {
		d.log.Warn("cannot notify systemd", "state", state, "error", err)
	}
}

// notifySystemd sends a state to systemd, if it has started this process with Type=notify. See sd_notify(3).
func notifySystemd(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket) // Go and systemd both write abstract sockets with a leading @
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = io.WriteString(conn, state)
	return err
}
