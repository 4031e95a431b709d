// Package remote runs the commands of package doveadm on the other server of a pair, and serves those that come from there.
// It does not interpret them.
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

// The synchronization runs on one server of a pair, but needs the files of both. So it has a far end on the other server, as rsync
// has, which runs its commands. The link starts that process for each connection, and carries their calls.

// Service is the name of these calls on the link.
const Service = "Doveadm"

const (
	peerTimeout = 20 * time.Second
	lookTimeout = 5 * time.Minute // after a start of the host, each file must be read from the disk
)

// Peer is the Dovecot of the other server. It is safe for concurrent use.
type Peer struct {
	*sshlink.Conn
	locations []doveadm.Location // that the far end knows; only one goroutine looks
}

// Execute runs a command on the other server.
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

// SyncFrom runs "doveadm sync" on the server of this host, with the other server as its destination.
func (p *Peer) SyncFrom(ctx context.Context, local doveadm.Server, c doveadm.Command) (out []byte, err error) {
	err = p.ForwardLocal(c.Meter, func(addr string) error {
		out, err = local.Execute(ctx, addDestination(c, addr))
		return err
	})
	return out, err
}

func addDestination(c doveadm.Command, addr string) doveadm.Command {
	c.Args, c.UsesTunnel = append(slices.Clone(c.Args), "tcp:"+addr), false
	return c
}

// Survey looks at the mailboxes and the disks of the other server.
func (p *Peer) Survey(ctx context.Context, r doveadm.SurveyRequest) (found doveadm.Survey, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()

	if r.Only != nil {
		err = p.Call(ctx, Service+".Survey", r, &found)
		return found, err
	}

	isKnown := slices.Equal(r.Locations, p.locations)
	p.locations = r.Locations
	if isKnown {
		r.Locations = nil
	}

	if err = p.Call(ctx, Service+".Survey", r, &found); err == nil && len(found.Fingerprints) != len(p.locations) {
		err = fmt.Errorf("the peer scanned %d of %d mailboxes", len(found.Fingerprints), len(p.locations))
	}
	return found, err
}

// Check returns an error unless the other server answers, and its Dovecot runs.
// An open connection proves nothing, because the other host may be dead.
func (p *Peer) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return p.Call(ctx, Service+".Check", struct{}{}, new(struct{}))
}

// Serve runs the commands that arrive on a stream. It ends them when the stream ends.
func Serve(ctx context.Context, s doveadm.Server, stream io.ReadWriteCloser) error {
	stateDir, err := s.FindStateDir(ctx)
	if err != nil {
		return err
	}
	baseDir, err := s.ReadSetting(ctx, "base_dir")
	if err != nil {
		return err
	}
	if s, err = s.KeepConnections(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	calls := &farEnd{ctx: ctx, server: s, baseDir: baseDir, surveyor: doveadm.Surveyor{StateDir: stateDir}}
	sshlink.ServeCalls(stream, Service, calls, cancel)
	return nil
}

// farEnd has the methods that a Peer calls.
type farEnd struct {
	ctx      context.Context
	server   doveadm.Server
	baseDir  string // has the pid file of Dovecot
	surveyor doveadm.Surveyor
}

// Execute runs a command. The outcome of an interrupted one says nothing about the mailbox, so that is an error of the call.
func (f *farEnd) Execute(c doveadm.Command, o *doveadm.Outcome) error {
	*o = *f.server.Run(f.ctx, c)
	return f.ctx.Err()
}

// Survey looks at the mailboxes and the disks of this host.
func (f *farEnd) Survey(r doveadm.SurveyRequest, found *doveadm.Survey) error {
	*found = f.surveyor.Survey(r)
	return nil
}

// Check fails while Dovecot is stopped. Its files may then be in the middle of a restore, and each mailbox would fail singly.
func (f *farEnd) Check(struct{}, *struct{}) error {
	text, _ := os.ReadFile(filepath.Join(f.baseDir, "master.pid"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || syscall.Kill(pid, 0) != nil {
		return errors.New("its Dovecot service is not running")
	}
	return f.ctx.Err()
}
