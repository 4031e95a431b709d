package frontend

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin"
	"mailraft/internal/files"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"

	"github.com/hashicorp/go-hclog"
)

// Frontend is a running front end: an SMTP proxy that stores no mail, and passes each
// transaction to a member (a server of the cluster). This file starts, drains and stops its
// parts, in an order that lets clients notice a restart as little as possible.
type Frontend struct {
	cfg       Config
	log       hclog.Logger
	boundary  *boundary // the cluster and its members
	smtp      *smtpd.Server
	ports     *ingress.Ports   // for SMTP
	listeners *admin.Listeners // for HTTP
	faults    *admin.Faults    // retries listeners that cannot be opened, and reports them
	counters  counters
	started   time.Time
	draining  atomic.Bool

	ctx     context.Context
	cancel  context.CancelFunc
	work    sync.WaitGroup
	closers []func() // called in reverse order
}

// counters count events since the start.
type counters struct {
	retries   atomic.Int64 // attempts to use a member that failed before the client had an answer
	abandoned atomic.Int64 // transactions that ended because their member failed

	// Messages whose reply was lost, by the outcome found afterwards.
	foundAccepted    atomic.Int64
	foundNotAccepted atomic.Int64
	uncertain        atomic.Int64 // not found: the message may be delivered twice
}

// Start starts a front end: its connections to the members, its SMTP listeners, its
// health listener and the socket for the command line. Listeners that cannot be opened now are
// tried again later.
func Start(c Config, log hclog.Logger) (_ *Frontend, err error) {
	f := &Frontend{cfg: c, log: log, started: time.Now()}
	f.faults = &admin.Faults{Find: f.findFaults, Logger: log}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			f.cancel()
			f.close()
		}
	}()
	for _, step := range []func() error{f.openDir, f.openBoundary, f.openSMTP} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	f.work.Go(func() { f.boundary.run(f.ctx) })
	f.openHTTP()
	f.awaitMember()
	f.faults.Update()     // opens the listeners
	f.cfg.Sockets.Close() // the sockets of the previous front end that no listener has taken
	f.work.Go(func() { f.faults.Run(f.ctx) })
	return f, nil
}

// awaitMember waits until a member accepts mail, so that the first clients do not get 421. It
// gives up when all members have had time to answer.
func (f *Frontend) awaitMember() {
	deadline := time.Now().Add(pollTimeout)
	for f.Ready() != nil && !f.draining.Load() && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
}

func (f *Frontend) onClose(c func()) { f.closers = append(f.closers, c) }

func (f *Frontend) close() {
	for _, c := range slices.Backward(f.closers) {
		c()
	}
	f.work.Wait()
}

// openDir locks the directory, because two processes must not renew the same
// certificates, and reads whether the front end is drained.
func (f *Frontend) openDir() error {
	release, err := files.LockDir(f.cfg.Dir)
	if err != nil {
		return err
	}
	f.onClose(release)
	_, err = os.Stat(filepath.Join(f.cfg.Dir, drainedFile))
	f.draining.Store(err == nil)
	return nil
}

func (f *Frontend) openBoundary() (err error) {
	if f.boundary, err = openBoundary(&f.cfg, f.log.Named("boundary")); err != nil {
		return err
	}
	f.boundary.problems = f.findProblems
	return nil
}

// findProblems describes the present problems of the front end. Each poll sends them to a
// member, so that administrators see them in the status of the cluster.
func (f *Frontend) findProblems() []string {
	problems := f.faults.List()
	if text := f.smtp.Shortage().String(); text != "" {
		problems = append(slices.Clone(problems), "all SMTP sessions are in use (smtp.limits.sessions-max): "+text)
	}
	return problems
}

func (f *Frontend) openSMTP() error {
	s := &f.cfg.SMTP
	log := f.log.Named("smtp")
	users := s.OpenUsers(log)
	f.smtp = smtpd.New(smtpd.Config{
		Hostname:      f.cfg.Hostname,
		DefaultDomain: s.DefaultDomain,
		ASCII:         s.ASCII(),
		Gate:          f,
		Relay:         f,
		Users:         users,
		SizeMax:       f.boundary.messageSizeMax.Load,
		Rejected:      f.recordRejection,
		Limits:        s.Limits.Bounds(),
		Logger:        log,
	})
	f.onClose(f.closeSMTP)
	f.ports = &ingress.Ports{
		Certificates: &ingress.Certificates{Log: log},
		Users:        users,
		Sockets:      f.cfg.Sockets,
		Serve: func(l net.Listener, rules smtpd.Listener) {
			f.work.Go(func() { f.logServeError("SMTP", f.smtp.Serve(l, rules)) })
		},
	}
	f.ports.Use(s)
	return nil
}

// findFaults opens the listeners that are closed, and describes what does not work.
func (f *Frontend) findFaults() []string {
	faults := slices.Concat(f.ports.Check(), f.listeners.Open(), logbuffer.Stderr.Faults())
	if err := f.boundary.identity.checkExpiry(); err != nil {
		faults = append(faults, err.Error())
	}
	return faults
}

// ClosedPorts returns why an SMTP listener is closed, and how many are.
func (f *Frontend) ClosedPorts() (why string, n int) { return f.ports.Closed() }

func (f *Frontend) closeSMTP() {
	if err := f.smtp.Close(); err != nil {
		f.log.Error("closing the SMTP server failed", "error", err)
	}
}

// logServeError logs that a listener has failed while the front end runs.
func (f *Frontend) logServeError(listener string, err error) {
	if err != nil && f.ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
		f.log.Error("listener failed", "listener", listener, "error", err)
	}
}

// openHTTP prepares the socket for the command line and the health listener.
func (f *Frontend) openHTTP() {
	f.listeners = &admin.Listeners{Go: f.work.Go, Logger: f.log}
	f.listeners.AddSocket(f.cfg.Socket, f.socketHandler())
	f.listeners.AddHealth(f.cfg.HTTP.Listen, f.healthHandler())
	f.onClose(func() { f.listeners.Close(0) })
}

// Ready implements smtpd.Gate. It returns nil if at least one member accepts mail.
func (f *Frontend) Ready() error {
	if f.draining.Load() {
		return reply.Drained.Reply()
	}
	_, err := f.boundary.chooseMember(nil)
	return err
}

// drainedFile exists while an administrator has drained the front end, which means that it
// refuses new mail. So the front end stays drained after a restart.
const drainedFile = "drained"

func (f *Frontend) setDrained(drained bool) {
	f.draining.Store(drained)
	path := filepath.Join(f.cfg.Dir, drainedFile)
	var err error
	if drained {
		err = files.WriteFile(path, nil)
	} else if err = os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		f.log.Error("cannot save whether the front end is drained; a restart may change it",
			"drained", drained, "error", err)
	}
}

// stopTimeout limits how long Stop waits for open transactions. New clients wait for the same time.
const stopTimeout = 5 * time.Second

// Stop accepts no new transactions, waits for the open ones, and stops the front end. Clients that connect
// meanwhile are served by the next front end if Config.Sockets is set. Otherwise they get 421.
func (f *Frontend) Stop() {
	if err := f.ports.Leave(); err != nil {
		f.log.Warn("cannot keep the SMTP listeners open for the next start; clients may get errors meanwhile", "error", err)
	}
	f.draining.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if err := f.smtp.Drain(ctx); err != nil {
		f.log.Warn("SMTP sessions were aborted because they did not end in time", "error", err)
	}
	f.closeSMTP()
	f.cancel()
	f.close()
}
