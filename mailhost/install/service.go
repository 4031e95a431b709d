package install

import (
	"context"
	"errors"
	"net/rpc"
	"net/url"
	"os"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/rehearsal"
	"mailraft/mailhost/spool"
	"mailraft/mailhost/watchdog"

	"github.com/hashicorp/go-hclog"
)

// Only a program on a server can try all that its users use. This file has the service that "mailraft host connect" starts
// on each server for that. It must also start while the member or Dovecot is down, because it restores the firewall.

const (
	hostService  = "mailraft-host"
	hostStateDir = "/var/lib/mailraft-host"
	proxySocket  = "/run/mailraft-haproxy/stats.sock" // files/haproxy.cfg opens it

	// settleTime is the time after an activation in which HAProxy may still lead users to the former server.
	settleTime = 5 * time.Second
)

// ServiceOptions are what Serve needs from the command line.
type ServiceOptions struct {
	Every  time.Duration    // the usual time between two runs of a check
	Member *api.Client      // of the member on this host
	Reload <-chan os.Signal // runs all checks at once
	Logger hclog.Logger

	LostAfter time.Duration // after which this server sends the mail that has waited in the Postfix of a dead one
}

// Serve runs the service of this server until the context ends.
func Serve(ctx context.Context, o ServiceOptions) error {
	if system.Geteuid() != 0 {
		return errors.New("this command needs root")
	}
	saved, err := readSavedHost()
	if err != nil {
		return err
	}
	if _, err := system.Stat(haproxyFile); err != nil {
		return ConfigError{errors.New(`this host is not connected; run "mailraft host connect", which also starts this service`)}
	}

	server, methods := drift.NewServer(doveadm.Server{}, system.Path(acceptedFile)), rpc.NewServer()
	mirror := saved.newMirror(server, o.Logger)
	mirror.LostAfter = o.LostAfter
	mirror.AskQuorum = func(ctx context.Context, at time.Time) spool.MemberState {
		return o.askQuorum(ctx, saved.Servers[1].Addr, at)
	}
	mirror.Register(ctx, methods)
	_ = methods.RegisterName("Bans", banReceiver{ctx: ctx}) // fails only for a type without methods
	go server.Serve(ctx, o.Logger, methods)
	go shareBans(ctx, o.Logger, server)
	go mirror.Run(ctx)

	send := func(ctx context.Context, database string, order api.ServerOrder) error {
		addMirrorStatus(&order.ServerReport, mirror.Status())
		return o.sendReport(ctx, database, order)
	}

	w := &watchdog.Watchdog{
		Every:        o.Every,
		Postfix:      saved.Postfix,
		Logger:       o.Logger,
		StateDir:     hostStateDir,
		FirewallFile: firewallFile,
		ProxySocket:  proxySocket,
		Locate:       o.locate,
		Send:         send,
		Rehearse:     rehearseUnlessSkipped,
		Compare:      func(ctx context.Context) (api.Comparison, bool, error) { return o.compareServers(ctx, server) },

		ListOldFiles:    listOldFiles,
		ListOldPrograms: listOldPrograms,
	}
	w.Run(ctx, o.Reload)
	return nil
}

// rehearseUnlessSkipped returns an error only for a rehearsal that has failed. A stopped Dovecot is a finding of its own.
func rehearseUnlessSkipped(ctx context.Context) error {
	if err := rehearsal.Run(ctx, doveadm.Server{}); !errors.Is(err, rehearsal.ErrSkipped) {
		return err
	}
	return nil
}

// findServers asks the member of this host for the database that has a copy here, and for the servers of that database.
func (o ServiceOptions) findServers(ctx context.Context) (*host, error) {
	h := &host{ctx: ctx}
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &h.status); err != nil {
		return nil, err
	}
	if h.findDatabaseOf(h.status.Member.Name); !h.hasOwnCopy {
		return nil, errors.New("no database has a copy on this host")
	}
	return h, nil
}

// compareServers compares this server with the one that has the other copy.
func (o ServiceOptions) compareServers(ctx context.Context, server *drift.Server) (c api.Comparison, isEqual bool, err error) {
	h, err := o.findServers(ctx)
	if err != nil {
		return c, false, err
	}

	if len(h.Servers) != 2 { // the other copy was removed, so nothing can differ
		return api.Comparison{At: mail.At(time.Now())}, true, nil
	}
	return server.Compare(ctx, h.describePeer())
}

// locate asks the member of this host for the place of this server in the boundary.
func (o ServiceOptions) locate(ctx context.Context) (watchdog.Site, error) {
	h, err := o.findServers(ctx)
	if err != nil {
		return watchdog.Site{}, err
	}

	db, own := h.Database, h.Servers[0]
	site := watchdog.Site{Database: db.Name, Copy: own.Copy, OwnAddr: own.Addr}
	areUsersMoving := db.Switchover != 0 || time.Since(db.Since.Std()).Abs() < settleTime
	for _, s := range h.Servers {
		if s.Copy == db.Active && !areUsersMoving {
			site.ActiveAddr = s.Addr
		}
	}

	for _, s := range h.status.Servers {
		if s.Database == db.Name && s.Active {
			hasDovecotFault := s.Users == api.UsersFailed || s.Has(api.FindingDovecotPort, api.FindingDovecotSettings)
			site.IsActiveFaulty = s.Silent || hasDovecotFault
		}
	}
	return site, nil
}

func (o ServiceOptions) sendReport(ctx context.Context, database string, order api.ServerOrder) error {
	return o.Member.Post(ctx, "/v1/databases/"+url.PathEscape(database)+"/server", nil, order, new(api.Change))
}
