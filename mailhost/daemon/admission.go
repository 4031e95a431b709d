package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/rpc"
	"os"
	"runtime"
	"strconv"
	"sync"

	"mailraft/internal/system"
	"mailraft/mailhost/admission"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/sshlink"
)

// startAdmission answers the local HAProxy's agent checks until ctx is done, and
// adds the RPC that the other server needs to answer its own. It returns the
// controller for this server's Dovecot.
func (o Options) startAdmission(ctx context.Context, servers hostconfig.Servers, methods *rpc.Server) *admission.Controller {
	if len(servers) != 2 {
		return new(admission.Controller)
	}
	local, peer := &localLoad{ctx: ctx}, &peerLoad{addr: servers.Peer().Addr}
	_ = methods.RegisterName("Logins", local) // can only fail if the type has no RPC methods

	own := &admission.Controller{Measure: local.measure, Logger: o.Logger.With("copy", servers.Self().Copy)}
	agent := admission.Agent{
		servers.Self().Copy: own,
		servers.Peer().Copy: {Measure: peer.measure, Logger: o.Logger.With("copy", servers.Peer().Copy)},
	}
	go func() {
		if err := serveAgent(ctx, agent); ctx.Err() == nil {
			o.Logger.Warn("cannot answer HAProxy, so logins won't be limited after a failover", "error", err)
		}
	}()
	return own
}

// serveAgent serves agent on a socket that only HAProxy and root can use, until
// ctx is done.
func serveAgent(ctx context.Context, agent admission.Agent) error {
	haproxy, err := system.LookupUser("haproxy") // set in haproxy.cfg
	if err != nil {
		return err
	}
	uid, _ := strconv.Atoi(haproxy.Uid) // always numeric on Linux

	path := system.Path(hostconfig.AdmissionSocket)
	_ = os.Remove(path) // left over from a crash
	listener, err := net.Listen("unix", path)
	if err != nil {
		return err
	}
	defer listener.Close()
	if err := errors.Join(os.Chmod(path, 0o600), os.Chown(path, uid, -1)); err != nil {
		return err
	}

	context.AfterFunc(ctx, func() { listener.Close() })
	return http.Serve(listener, agent)
}

// localLoad measures the queue of logins in this server's Dovecot.
type localLoad struct {
	ctx context.Context // for RPCs

	mu       sync.Mutex
	instance dovecot.Instance // detected on first use
}

func (l *localLoad) measure(ctx context.Context) (load admission.Load, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.instance == (dovecot.Instance{}) {
		if l.instance, err = dovecot.DetectInstance(ctx, doveadm.Server{}); err != nil {
			return load, errors.New("cannot read the Dovecot configuration") // doveconf's error may quote a password
		}
	}
	return admission.Load{Waiting: l.instance.CountWaitingLogins(), Cores: runtime.NumCPU()}, nil
}

// Measure is the RPC for peerLoad.
func (l *localLoad) Measure(_ struct{}, load *admission.Load) (err error) {
	*load, err = l.measure(l.ctx)
	return err
}

// peerLoad measures the queue of logins in the other server's Dovecot.
type peerLoad struct {
	addr string
	conn *sshlink.Conn // nil until first use
}

func (p *peerLoad) measure(ctx context.Context) (load admission.Load, err error) {
	const method = "Logins.Measure"

	// The connection may date from an earlier activation, so redial if it fails.
	if p.conn != nil {
		if err := p.conn.Call(ctx, method, struct{}{}, &load); err == nil {
			return load, nil
		}
		p.conn.Close()
	}
	if ctx.Err() != nil {
		return load, fmt.Errorf("%s did not answer: %w", p.addr, ctx.Err())
	}

	link, err := hostconfig.ReadLink(ctx)
	if err != nil {
		return load, err
	}
	if p.conn, err = link.Dial(ctx, p.addr); err != nil {
		return load, err
	}
	err = p.conn.Call(ctx, method, struct{}{}, &load)
	return load, err
}
