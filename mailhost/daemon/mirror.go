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

// This file integrates the Postfix queue mirror (package queuemirror) with the
// host's boot sequence and with the cluster.

const (
	// reconcileTimeout limits how long we delay Postfix at boot while waiting
	// for the other server. After that, we'd rather risk duplicates than hold
	// up mail.
	reconcileTimeout = 30 * time.Second
	// routeTimeout limits the wait for the network to come up, which can be
	// slow with DHCP. It comes before, and in addition to, reconcileTimeout.
	routeTimeout = time.Minute
	// probeTimeout limits queryMemberState's request to the local member.
	probeTimeout = 5 * time.Second
)

// ReconcileQueue sets aside queued messages that the other server took over
// while this one was down, so they aren't delivered twice. It must run at boot,
// before Postfix starts.
//
// If the other server can't be reached, it logs a warning and returns nil. It
// fails only if the host configuration is unreadable.
func ReconcileQueue(ctx context.Context, log hclog.Logger) error {
	saved, err := hostconfig.ReadHost()
	if err != nil || !saved.HasMirror() {
		return err
	}

	if err := awaitRoute(ctx, saved.Servers.Peer().Addr); err != nil {
		log.Warn("no route to the other server", "error", err)
	}
	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()

	// Serve the mirror's RPCs until we return. If both servers are booting,
	// each needs a response from the other before mailraft-host has started.
	// Serve logs its own errors.
	mirror, methods := saved.NewMirror(log), rpc.NewServer()
	mirror.Register(ctx, methods)
	go sshlink.Server{Logger: log, ReadConfig: hostconfig.ReadLink, Methods: methods}.Serve(ctx)

	if err := mirror.Reconcile(ctx); err != nil {
		log.Warn("cannot check whether the other server took over queued mail, starting Postfix anyway", "error", err)
	}
	return nil
}

// awaitRoute waits up to routeTimeout for a route to addr. We do this instead
// of depending on network-online.target, which an unused interface can delay
// for minutes.
func awaitRoute(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()

	for {
		// Dialing UDP sends no packets, so any port will do.
		conn, err := system.DialWith(new(net.Dialer), ctx, "udp", net.JoinHostPort(addr, "25"))
		if err == nil {
			return conn.Close()
		}
		if !await.Sleep(ctx, time.Second) {
			return err
		}
	}
}

// queryMemberState asks the local member whether the cluster can reach the
// member at IP address addr. The mirror uses this to decide whether the other
// server is dead. A member only counts as down if a majority of the voters
// responded and none is connected to it (Unreachable). If too few responded to
// tell, its state is unknown.
//
// syncedAt is when our copy of that server's queue was last current. A member
// that joined after that is a replacement with a new disk, so it tells us
// nothing about the queue that we copied. Such members are ignored, as are
// retired ones.
func (o Options) queryMemberState(ctx context.Context, addr string, syncedAt time.Time) queuemirror.MemberState {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var status api.Status
	// "recent" lets the member use cached queue counts, which we don't need.
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &status); err != nil {
		return queuemirror.MemberUnknown
	}

	for _, m := range status.Members {
		host, _, _ := net.SplitHostPort(m.Address)
		isOtherDisk := m.State == api.MemberRetired || m.Joined.Std().After(syncedAt)
		switch {
		case host != addr || isOtherDisk:
			// This isn't the member whose queue we copied.
		case m.Reachability == api.Reachable:
			return queuemirror.MemberUp
		case m.Reachability == api.Unreachable:
			return queuemirror.MemberDown
		}
	}
	return queuemirror.MemberUnknown
}

// addMirrorStatus adds the queue mirror's counts and findings to a watchdog report.
func addMirrorStatus(r *api.ServerReport, s queuemirror.Status) {
	// Prefer the mirror's count of queued messages. The watchdog's is only
	// updated once a minute, so it could be inconsistent with Unmirrored. The
	// mirror has no counts if it's turned off here, has just started or can't
	// read the queue. In that case, assume that nothing has been copied.
	r.IsMirrorOff, r.Unmirrored = s.IsOff, r.Queued
	if s.HasCounts {
		r.Queued, r.Unmirrored = s.Queued, s.Unmirrored
	}

	if s.Problem != nil {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingQueueNotMirrored, Detail: s.Problem.Error()})
	}
	// Losing the same queue repeatedly suggests that the other server was
	// cloned.
	if s.Stranded > 0 {
		kind := api.FindingSpoolStranded
		if s.SuspectsClone {
			kind = api.FindingSpoolCloned
		}
		r.Findings = append(r.Findings, api.Finding{Kind: kind, Detail: english.Plural(s.Stranded, "message", "")})
	}
}
