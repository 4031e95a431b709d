// Package remote runs doveadm commands on the other server in a pair.
//
// The replication service runs on one server but needs access to the mailboxes
// on both. Like rsync, it relies on a helper process at the far end, which is
// started for each connection over the SSH link (package sshlink). [Peer] is
// the RPC client and [Serve] is the helper. Neither interprets the commands.
package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/sshlink"
)

// Service is the name of the RPC service and its SSH subsystem.
const Service = "Doveadm"

const (
	checkTimeout  = 20 * time.Second
	surveyTimeout = 5 * time.Minute // generous, because caches are cold after a reboot
)

// Peer is a client for the other server's Dovecot. It is safe for concurrent
// use, except as noted for Survey.
type Peer struct {
	*sshlink.Conn
	locations []doveadm.Location // last list sent by Survey; not guarded by a lock
}

// Execute runs c on the other server and returns its output. If the command
// itself fails, the error is a *doveadm.Outcome. Any other error means that the
// RPC or tunnel failed.
//
// If c.UsesTunnel is set, c is a "doveadm sync" command. It still runs on the
// other server, but its destination is a tunnel back to this host's Dovecot.
// SyncFrom is the reverse.
func (p *Peer) Execute(ctx context.Context, c doveadm.Command) (out []byte, err error) {
	if c.UsesTunnel {
		err = p.ForwardRemote(ctx, c.Meter, func(addr string) error {
			out, err = p.Execute(ctx, addDestination(c, addr))
			return err
		})
		return out, err
	}

	var o doveadm.Outcome
	if err := p.Call(ctx, Service+".Execute", c, &o); err != nil {
		return nil, err
	}
	return o.Unpack()
}

// SyncFrom runs the "doveadm sync" command c on local, with a tunnel to the
// other server as its destination.
func (p *Peer) SyncFrom(ctx context.Context, local doveadm.Server, c doveadm.Command) (out []byte, err error) {
	err = p.ForwardLocal(c.Meter, func(addr string) error {
		out, err = local.Execute(ctx, addDestination(c, addr))
		return err
	})
	return out, err
}

// addDestination returns a copy of the sync command c with addr, the entrance
// to a tunnel, as its destination. It clears UsesTunnel so that Execute won't
// open a second tunnel.
func addDestination(c doveadm.Command, addr string) doveadm.Command {
	c.Args, c.UsesTunnel = append(slices.Clone(c.Args), "tcp:"+addr), false
	return c
}

// Survey checks the other server's disks and returns a fingerprint for each
// mailbox in r.Locations.
//
// The helper remembers the last list of locations, so Survey sends it only if
// it has changed. Calls must therefore not overlap, except for those that set
// r.Only, which cover a single mailbox and don't use the list.
func (p *Peer) Survey(ctx context.Context, r doveadm.SurveyRequest) (result doveadm.Survey, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	if r.Only != nil {
		err = p.Call(ctx, Service+".Survey", r, &result)
		return result, err
	}

	// A nil list tells the helper to reuse the last one. We can record the list
	// before sending it, because a failed call normally means that the
	// connection is broken, and the next connection gets a new Peer.
	isUnchanged := slices.Equal(r.Locations, p.locations)
	p.locations = r.Locations
	if isUnchanged {
		r.Locations = nil
	}

	err = p.Call(ctx, Service+".Survey", r, &result)
	// An empty list also arrives as nil, so the helper has surveyed its previous
	// list. Discard those fingerprints.
	if len(p.locations) == 0 {
		result.Fingerprints = nil
	}
	if err == nil && len(result.Fingerprints) != len(p.locations) {
		err = fmt.Errorf("the peer scanned %d of %d mailboxes", len(result.Fingerprints), len(p.locations))
	}
	return result, err
}

// Check returns nil if the other server responds and its Dovecot is running. An
// open connection isn't enough to tell, because the host may have died.
func (p *Peer) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return p.Call(ctx, Service+".Check", struct{}{}, new(struct{}))
}

// CheckPlugins runs the other server's [doveadm.PluginCheck].
func (p *Peer) CheckPlugins(ctx context.Context) (r doveadm.PluginReport, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	err = p.Call(ctx, Service+".CheckPlugins", struct{}{}, &r)
	return r, err
}

// Serve handles a Peer's requests on stream, running them on s. When the stream
// closes, it cancels any commands still in progress. It returns an error only
// if it can't read Dovecot's settings.
func Serve(ctx context.Context, s doveadm.Server, checkPlugins doveadm.PluginCheck, stream io.ReadWriteCloser) error {
	stateDir, err := s.ReadStateDir(ctx)
	if err != nil {
		return err
	}
	baseDir, err := s.ReadSetting(ctx, "base_dir")
	if err != nil {
		return err
	}
	if s, err = s.WithConnectionPool(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	calls := &handler{ctx: ctx, server: s, baseDir: baseDir, surveyor: doveadm.Surveyor{StateDir: stateDir, BaseDir: baseDir}}
	calls.checkPlugins = checkPlugins
	sshlink.ServeCalls(stream, Service, calls, cancel)
	return nil
}

// handler implements the RPC methods that Peer calls.
type handler struct {
	ctx          context.Context
	server       doveadm.Server
	baseDir      string // contains Dovecot's PID file
	surveyor     doveadm.Surveyor
	checkPlugins doveadm.PluginCheck
}

// Execute runs c and stores the result in o, even if the command failed.
// Cancellation is returned as an RPC error instead, so that the caller doesn't
// mistake an interrupted command for a problem with the mailbox.
func (f *handler) Execute(c doveadm.Command, o *doveadm.Outcome) error {
	*o = *f.server.Run(f.ctx, c)
	return f.ctx.Err()
}

func (f *handler) Survey(r doveadm.SurveyRequest, result *doveadm.Survey) error {
	*result = f.surveyor.Survey(r)
	return nil
}

func (f *handler) CheckPlugins(_ struct{}, r *doveadm.PluginReport) (err error) {
	*r, err = f.checkPlugins(f.ctx)
	return err
}

// Check fails if Dovecot is stopped, for example while its files are being
// restored from a backup. That gives the caller one error for the whole server
// instead of one for every mailbox.
func (f *handler) Check(struct{}, *struct{}) error {
	text, _ := os.ReadFile(filepath.Join(f.baseDir, "master.pid"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || syscall.Kill(pid, 0) != nil {
		return errors.New("its Dovecot service is not running")
	}
	return f.ctx.Err()
}
