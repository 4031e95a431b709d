// Package daemon is mailraft-host, the daemon that both servers of a pair run. It serves the link, and supervises the
// synchronization of the mailboxes. After "host connect", it also runs the watchdog, the mirror of Postfix's queue and the
// sharing of bans.
//
// It must also start while the member or Dovecot is down, because it restores the firewall. It changes no settings.
package daemon

import (
	"context"
	"errors"
	"net/rpc"
	"net/url"
	"os"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/remote"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/install"
	"mailraft/mailhost/queuemirror"
	"mailraft/mailhost/replication/scheduler"
	"mailraft/mailhost/selftest"
	"mailraft/mailhost/sshlink"
	"mailraft/mailhost/watchdog"

	"github.com/hashicorp/go-hclog"
)

// settleTime is the time after an activation in which HAProxy may still lead users to the former server.
const settleTime = 5 * time.Second

// Options are what Serve needs from the command line.
type Options struct {
	Dovecot doveadm.Server   // with another one than the usual one, only the pair is served
	Every   time.Duration    // the usual time between two runs of a check
	Member  *api.Client      // of the member on this host
	Reload  <-chan os.Signal // runs all checks at once
	Logger  hclog.Logger

	LostAfter time.Duration // after which this server sends the mail that has waited in the Postfix of a dead one
}

// Serve runs the service of this server until the context ends.
func Serve(ctx context.Context, o Options) error {
	if system.Geteuid() != 0 {
		return errors.New("this command must be run as root")
	}
	saved, hostErr := hostconfig.ReadHost()
	driven, syncErr := hostconfig.ReadSync(o.Dovecot)
	if err := errors.Join(hostErr, syncErr); err != nil {
		return err
	}

	server := sshlink.Server{
		Logger:     o.Logger,
		ReadConfig: func(ctx context.Context) (sshlink.Config, error) { return dovecot.ReadLink(ctx, o.Dovecot) },
		Methods:    rpc.NewServer(),
		Subsystems: map[string]sshlink.Subsystem{remote.Service: o.runFarEnd, scheduler.ControlService: o.serveControl},
	}

	var running sync.WaitGroup
	if driven != nil {
		running.Go(func() { o.superviseSync(ctx, *driven) })
	} else {
		running.Go(func() { scheduler.FollowActivations(ctx, o.Dovecot, o.Member, o.Logger) })
	}
	if o.Dovecot.Config == "" && hostconfig.IsConnected() {
		w := o.startConnectedParts(ctx, saved, server.Methods)
		running.Go(func() { w.Run(ctx, o.Reload) })
	}

	server.Serve(ctx)
	running.Wait()
	return nil
}

// startConnectedParts starts the mirror and the sharing of bans, and returns the watchdog, which reports on them.
func (o Options) startConnectedParts(ctx context.Context, saved hostconfig.Host, methods *rpc.Server) *watchdog.Watchdog {
	server := drift.NewServer(hostconfig.ReadLink, system.Path(hostconfig.AcceptedFile))
	server.Register(ctx, methods)

	mirror := saved.NewMirror(o.Logger)
	mirror.LostAfter = o.LostAfter
	mirror.AskQuorum = func(ctx context.Context, at time.Time) queuemirror.MemberState {
		return o.askQuorum(ctx, saved.Servers.Peer().Addr, at)
	}
	mirror.Register(ctx, methods)
	_ = methods.RegisterName("Bans", banReceiver{ctx: ctx}) // fails only for a type without methods
	go shareBans(ctx, o.Logger)
	go mirror.Run(ctx)
	go o.reclaimUsers(ctx)
	go resumePostfix(ctx, o.Logger, saved)

	send := func(ctx context.Context, database string, order api.ServerOrder) error {
		addMirrorStatus(&order.ServerReport, mirror.Status())
		return o.sendReport(ctx, database, order)
	}

	return &watchdog.Watchdog{
		Every:        o.Every,
		Postfix:      saved.Postfix,
		Logger:       o.Logger,
		StateDir:     hostconfig.StateDir,
		FirewallFile: hostconfig.FirewallFile,
		ProxySocket:  hostconfig.ProxySocket,
		Locate:       o.locate,
		Send:         send,
		Rehearse:     rehearseUnlessSkipped,
		Compare:      func(ctx context.Context) (api.Comparison, bool, error) { return o.compareServers(ctx, server) },
		CompareFiles: func(ctx context.Context) ([]string, error) { return o.compareFiles(ctx, server) },

		ListOldFiles:    install.ListOldFiles,
		ListOldPrograms: install.ListOldPrograms,
	}
}

// rehearseUnlessSkipped returns an error only for a rehearsal that has failed. A stopped Dovecot is a finding of its own.
func rehearseUnlessSkipped(ctx context.Context) error {
	if err := selftest.Run(ctx, doveadm.Server{}); !errors.Is(err, selftest.ErrSkipped) {
		return err
	}
	return nil
}

// findPlace asks the member of this host for the database that has a copy here, and for the servers of that database.
func (o Options) findPlace(ctx context.Context) (place hostconfig.Place, status api.Status, err error) {
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &status); err != nil {
		return place, status, err
	}
	if place = hostconfig.FindPlace(ctx, status, status.Member.Name); !place.HasOwnCopy {
		err = errors.New("no database has a copy on this host")
	}
	return place, status, err
}

// compareServers compares this server with the one that has the other copy.
func (o Options) compareServers(ctx context.Context, server *drift.Server) (c api.Comparison, isEqual bool, err error) {
	place, _, err := o.findPlace(ctx)
	if err != nil {
		return c, false, err
	}

	if len(place.Servers) != 2 { // the other copy was removed, so nothing can differ
		return api.Comparison{At: mail.At(time.Now())}, true, nil
	}
	return server.Compare(ctx, place.DescribePeer())
}

// compareFiles returns the paths of configuration files with unaccepted differences.
func (o Options) compareFiles(ctx context.Context, server *drift.Server) (paths []string, err error) {
	place, _, err := o.findPlace(ctx)
	if err != nil || len(place.Servers) != 2 {
		return nil, err
	}

	differences, err := server.CompareFiles(ctx, place.DescribePeer())
	for _, d := range differences {
		if !d.IsAccepted {
			paths = append(paths, d.Name)
		}
	}
	return paths, err
}

// locate asks the member of this host for the place of this server in the boundary.
func (o Options) locate(ctx context.Context) (watchdog.Site, error) {
	place, status, err := o.findPlace(ctx)
	if err != nil {
		return watchdog.Site{}, err
	}

	db, own := place.Database, place.Servers.Self()
	found := watchdog.Site{Database: db.Name, Copy: own.Copy, OwnAddr: own.Addr}
	areUsersMoving := db.Switchover != 0 || time.Since(db.Since.Std()).Abs() < settleTime
	for _, s := range place.Servers {
		if s.Copy == db.Active && !areUsersMoving {
			found.ActiveAddr = s.Addr
		}
	}

	for _, s := range status.Servers {
		if s.Database == db.Name && s.Active {
			hasDovecotFault := s.Users == api.UsersFailed || s.Has(api.FindingDovecotPort, api.FindingDovecotSettings)
			found.IsActiveFaulty = s.Silent || hasDovecotFault
		}
		if s.Database == db.Name && s.Copy != own.Copy {
			found.IsPeerUp = !s.Silent && s.Users != api.UsersFailed
		}
	}
	return found, nil
}

func (o Options) sendReport(ctx context.Context, database string, order api.ServerOrder) error {
	return o.Member.Post(ctx, "/v1/databases/"+url.PathEscape(database)+"/server", nil, order, new(api.Change))
}
