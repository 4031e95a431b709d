// Package daemon implements mailraft-host, the service that runs on both
// mailbox servers in a pair. It serves the SSH link between them and supervises
// mailbox replication. Once "mailraft host connect" has been run, it also runs
// the watchdog, the queue mirror and admission control, shares fail2ban bans,
// and asks for its users back after a reboot.
//
// Start reading at [Serve]. [ReconcileQueue] and [HandOver] are run separately,
// at boot and at shutdown. DESIGN.md explains how outages are kept short.
//
// The daemon talks to the cluster through the local member. To the cluster, the
// pair's mailboxes are a "database", and each server holds one "copy" of it.
//
// The daemon must be able to start while the local member or Dovecot is down,
// because its watchdog reloads the firewall rules if they go missing. It never
// edits configuration files, such as Postfix's or Dovecot's.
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

// settleTime is how long HAProxy may keep routing users to the old server after
// the other one becomes active.
const settleTime = 5 * time.Second

// Options configures the daemon.
type Options struct {
	// Dovecot is the local installation. If Dovecot.Config is set, only
	// replication and the SSH link run, because the other services assume
	// Dovecot's default configuration file.
	Dovecot       doveadm.Server
	CheckInterval time.Duration    // normal interval between runs of a watchdog check
	Member        *api.Client      // client for the local member
	Reload        <-chan os.Signal // a signal makes the watchdog run all checks immediately
	Logger        hclog.Logger

	TakeoverAfter time.Duration // how long the other server must be down before we take over its Postfix queue
}

// Serve runs the daemon until ctx is done. It returns an error only at startup,
// if it isn't running as root or can't read the saved configuration.
func Serve(ctx context.Context, o Options) error {
	if system.Geteuid() != 0 {
		return errors.New("this command must be run as root")
	}
	hostConfig, hostErr := hostconfig.ReadHost()
	syncConfig, syncErr := hostconfig.ReadSync(o.Dovecot)
	if err := errors.Join(hostErr, syncErr); err != nil {
		return err
	}

	server := sshlink.Server{
		Logger:     o.Logger,
		ReadConfig: func(ctx context.Context) (sshlink.Config, error) { return dovecot.ReadLink(ctx, o.Dovecot) },
		Methods:    rpc.NewServer(),
		Subsystems: map[string]sshlink.Subsystem{remote.Service: o.serveRemoteCommands, scheduler.ControlService: o.serveControl},
	}

	// Only one server in the pair has a syncConfig, and it runs replication for
	// both. On the other, syncConfig is nil. That server just follows failovers
	// and switchovers and keeps a new range of IMAP UIDs ready, so that it
	// won't reuse UIDs if it takes over while the first is down.
	var running sync.WaitGroup
	if syncConfig != nil {
		running.Go(func() { o.superviseSync(ctx, *syncConfig) })
	} else {
		running.Go(func() { scheduler.FollowActivations(ctx, o.Dovecot, o.Member, o.Logger) })
	}
	// Checking once is enough, because "host connect" restarts the daemon.
	if o.Dovecot.Config == "" && hostconfig.IsConnected() {
		w := o.startHostServices(ctx, hostConfig, server.Methods)
		running.Go(func() { w.Run(ctx, o.Reload) })
	}

	server.Serve(ctx)
	running.Wait()
	return nil
}

// startHostServices starts the background tasks that require "host connect",
// and adds their RPCs to methods for the other server to call. The tasks stop
// when ctx is done, but nothing waits for them. It returns the watchdog, which
// the caller must run.
func (o Options) startHostServices(ctx context.Context, hostConfig hostconfig.Host, methods *rpc.Server) *watchdog.Watchdog {
	driftServer := drift.NewServer(hostconfig.ReadLink, system.Path(hostconfig.AcceptedFile))
	driftServer.Register(ctx, methods)

	mirror := hostConfig.NewMirror(o.Logger)
	mirror.LostAfter = o.TakeoverAfter
	mirror.PeerMemberState = func(ctx context.Context, syncedAt time.Time) queuemirror.MemberState {
		return o.queryMemberState(ctx, hostConfig.Servers.Peer().Addr, syncedAt)
	}
	mirror.Register(ctx, methods)
	_ = methods.RegisterName("Bans", banReceiver{ctx: ctx}) // can only fail if the type has no RPC methods
	logins := o.startAdmission(ctx, hostConfig.Servers, methods)
	go shareBans(ctx, o.Logger)
	go mirror.Run(ctx)
	go o.runFailback(ctx)
	go retryPostfixAfterOutages(ctx, o.Logger, hostConfig)

	send := func(ctx context.Context, database string, req api.ServerRequest) error {
		addMirrorStatus(&req.ServerReport, mirror.Status())
		return o.sendReport(ctx, database, req)
	}

	return &watchdog.Watchdog{
		Interval:         o.CheckInterval,
		PostfixOriginals: hostConfig.PostfixOriginals,
		Logger:           o.Logger,
		StateDir:         hostconfig.StateDir,
		FirewallFile:     hostconfig.FirewallFile,
		ProxySocket:      hostconfig.ProxySocket,
		Locate:           o.locate,
		Send:             send,
		IsAdmitting:      logins.IsInControl,
		SelfTest:         func(ctx context.Context) error { return selftest.Run(ctx, doveadm.Server{}) },
		Compare:          func(ctx context.Context) (api.Comparison, bool, error) { return o.compareServers(ctx, driftServer) },
		CompareFiles:     func(ctx context.Context) ([]string, error) { return o.compareFiles(ctx, driftServer) },

		ListOldFiles:    install.ListOldFiles,
		ListOldPrograms: install.ListOldPrograms,
	}
}

// queryPlace asks the local member which database has a copy on this host, and
// which servers hold that database. It also returns the cluster status that it
// got this from. It fails if there is no such database.
func (o Options) queryPlace(ctx context.Context) (place hostconfig.Placement, status api.Status, err error) {
	// With recent=true, the member may use cached queue statistics.
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &status); err != nil {
		return place, status, err
	}
	if place = hostconfig.FindPlacement(ctx, status, status.Member.Name); !place.HasOwnCopy {
		err = errors.New("no database has a copy on this host")
	}
	return place, status, err
}

// compareServers compares this server's configuration with its peer's. Files
// such as lookup tables and keys are checked separately, by compareFiles.
func (o Options) compareServers(ctx context.Context, server *drift.Server) (c api.Comparison, isEqual bool, err error) {
	place, _, err := o.queryPlace(ctx)
	if err != nil {
		return c, false, err
	}

	if len(place.Servers) != 2 { // the other copy was removed, so report no differences
		return api.Comparison{At: mail.At(time.Now())}, true, nil
	}
	return server.Compare(ctx, place.DriftPeer())
}

// compareFiles returns the configuration files that differ between the servers,
// except for differences that the admin has accepted.
func (o Options) compareFiles(ctx context.Context, server *drift.Server) (paths []string, err error) {
	place, _, err := o.queryPlace(ctx)
	if err != nil || len(place.Servers) != 2 {
		return nil, err
	}

	differences, _, err := server.CompareFiles(ctx, place.DriftPeer())
	for _, d := range differences {
		if !d.IsAccepted {
			paths = append(paths, d.Name)
		}
	}
	return paths, err
}

// locate asks the local member which copy this server holds, which server is
// active, and how healthy the active server and the peer are. ActiveAddr is
// left empty while users are being moved, so that the watchdog accepts HAProxy
// routing them to either server.
func (o Options) locate(ctx context.Context) (watchdog.Site, error) {
	place, status, err := o.queryPlace(ctx)
	if err != nil {
		return watchdog.Site{}, err
	}

	// db.Since is by the cluster's clock, which may be ahead of ours.
	db, own := place.Database, place.Servers.Self()
	site := watchdog.Site{Database: db.Name, Copy: own.Copy, OwnAddr: own.Addr}
	switching := db.Switchover != 0 || db.PausedUntil != 0 || time.Since(db.Since.Std()).Abs() < settleTime
	for _, s := range place.Servers {
		if s.Copy == db.Active && !switching {
			site.ActiveAddr = s.Addr
		}
	}

	for _, s := range status.Servers {
		if s.Database == db.Name && s.Active {
			hasDovecotFault := s.Users == api.UsersFailed || s.Has(api.FindingDovecotPort) || s.HasLostSettings()
			site.IsActiveFaulty = s.Silent || hasDovecotFault
		}
		if s.Database == db.Name && s.Copy != own.Copy {
			site.IsPeerUp = !s.Silent && s.Users != api.UsersFailed
		}
	}
	return site, nil
}

func (o Options) sendReport(ctx context.Context, database string, req api.ServerRequest) error {
	return o.Member.Post(ctx, "/v1/databases/"+url.PathEscape(database)+"/server", nil, req, new(api.Change))
}
