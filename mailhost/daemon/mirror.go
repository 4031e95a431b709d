package daemon

import (
	"context"
	"net"
	"net/rpc"
	"net/url"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/queuemirror"
	"mailraft/mailhost/sshlink"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/go-hclog"
)

// This file runs the mirror of Postfix's queue (package queuemirror) at boot, and connects it with the boundary.

const (
	// fenceTimeout is how long Postfix waits at boot for the other server. A duplicate is better than no mail.
	fenceTimeout = 30 * time.Second
	// routeTimeout is how long Postfix waits before that for a slow network, as with DHCP.
	routeTimeout = time.Minute
	probeTimeout = 5 * time.Second
)

// Fence moves the mail aside that the other server has taken over. It runs at boot, before Postfix.
func Fence(ctx context.Context, log hclog.Logger) error {
	saved, err := hostconfig.ReadHost()
	if err != nil || !saved.HasMirror() {
		return err
	}

	if err := awaitRoute(ctx, saved.Servers.Peer().Addr); err != nil {
		log.Warn("no route to the other server", "error", err)
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()

	// If both servers boot, each must answer the other before its own service runs.
	mirror, methods := saved.NewMirror(log), rpc.NewServer()
	mirror.Register(ctx, methods)
	go sshlink.Server{Logger: log, ReadConfig: hostconfig.ReadLink, Methods: methods}.Serve(ctx)

	if err := mirror.Fence(ctx); err != nil {
		log.Warn("cannot check whether the other server took over queued mail, starting Postfix anyway", "error", err)
	}
	return nil
}

// awaitRoute waits until this host has a route to an address, for at most routeTimeout. The unit does not wait for
// network-online.target instead, because an unused interface can delay that target for minutes.
func awaitRoute(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()

	for {
		conn, err := system.DialWith(new(net.Dialer), ctx, "udp", net.JoinHostPort(addr, "25")) // sends no packet
		if err == nil {
			return conn.Close()
		}
		if !await.Sleep(ctx, time.Second) {
			return err
		}
	}
}

// askQuorum returns the state of the member that has been at an address since a time. A member that has joined later is on a
// new disk, and proves nothing about the old one.
func (o Options) askQuorum(ctx context.Context, addr string, since time.Time) queuemirror.MemberState {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var status api.Status
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &status); err != nil {
		return queuemirror.MemberUnknown
	}

	for _, m := range status.Members {
		at, _, _ := net.SplitHostPort(m.Address)
		isOtherDisk := m.State == api.MemberRetired || m.Joined.Std().After(since)
		switch {
		case at != addr || isOtherDisk:
			// The copies did not come from the disk of this member.
		case m.Reach == api.ReachHeard:
			return queuemirror.MemberUp
		case m.Reach == api.ReachUnheard:
			return queuemirror.MemberDown
		}
	}
	return queuemirror.MemberUnknown
}

// addMirrorStatus adds the numbers of the mirror to a report of the watchdog.
func addMirrorStatus(r *api.ServerReport, s queuemirror.Status) {
	// The watchdog counts only once a minute, and the two numbers must fit together.
	r.IsMirrorOff, r.Uncopied = s.IsOff, r.Queued
	if s.IsCounted {
		r.Queued, r.Uncopied = s.Waiting, s.Uncopied
	}

	if s.Trouble != nil {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingSpoolUncopied, Detail: s.Trouble.Error()})
	}
	if s.Stranded > 0 {
		kind := api.FindingSpoolStranded
		if s.SuspectsClone {
			kind = api.FindingSpoolCloned
		}
		r.Findings = append(r.Findings, api.Finding{Kind: kind, Detail: english.Plural(s.Stranded, "message", "")})
	}
}
