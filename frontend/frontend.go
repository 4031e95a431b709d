// Package frontend is a TCP load balancer that gives SMTP clients one address for all members. It passes the bytes of each
// connection to a member that accepts mail, after a PROXY header with the address of the client. It has no key, and neither
// parses nor stores anything. So a client gets 250 only from a member, which also does TLS, logins, limits and timeouts.
package frontend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"mailraft/admin"
	"mailraft/internal/mail/reply"
	"mailraft/internal/metric"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Frontend is a running front end.
type Frontend struct {
	cfg      Config
	log      hclog.Logger
	sessions *Sessions
	ports    []*port
	health   *http.Server
	cancel   context.CancelFunc // ends the polls of the members
}

// port is an open listener.
type port struct {
	Listener
	open    net.Listener
	members []*member
	refused atomic.Int64 // connections that no member has got
}

// Start opens all listeners, or none. The sessions belong to the caller, so that they survive a reload.
func Start(c Config, sessions *Sessions, log hclog.Logger) (*Frontend, error) {
	ctx, cancel := context.WithCancel(context.Background())
	f := &Frontend{cfg: c, log: log, sessions: sessions, cancel: cancel}
	f.health = admin.PublicServer(f.healthHandler(), log)

	for _, l := range c.Listeners {
		open, err := net.Listen("tcp", l.Listen)
		if err != nil {
			f.Stop()
			return nil, fmt.Errorf("open SMTP listener: %w", err)
		}
		p := &port{Listener: l, open: open}
		for _, m := range l.Members {
			p.members = append(p.members, watchMember(ctx, m, log))
		}
		f.ports = append(f.ports, p)
		go f.acceptClients(p)
	}

	health, err := net.Listen("tcp", c.HTTP.Listen)
	if err != nil {
		f.Stop()
		return nil, fmt.Errorf("open HTTP listener: %w", err)
	}
	f.cancel = func() {
		cancel()
		health.Close() // Serve may not have begun yet
	}

	go f.health.Serve(health)
	return f, nil
}

// Stop closes the listeners. Open sessions continue.
func (f *Frontend) Stop() {
	f.cancel()
	f.health.Close()
	for _, p := range f.ports {
		p.open.Close()
	}
}

func (f *Frontend) acceptClients(p *port) {
	for {
		client, err := p.open.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			f.log.Warn("cannot accept a connection, will retry", "error", err)
			time.Sleep(pollInterval)
		default:
			go f.serveClient(p, client.(*net.TCPConn))
		}
	}
}

// serveClient connects a client with a member, or refuses the client.
func (f *Frontend) serveClient(p *port, client *net.TCPConn) {
	defer client.Close()
	network := networkOf(client)
	refusal := f.sessions.enter(network, f.cfg.SessionsMax)
	if refusal == nil {
		defer f.sessions.leave(network)
		for _, m := range rankMembers(p.members, f.cfg.Site) {
			if m.relay(client) {
				return
			}
		}
		refusal = reply.NoMember.Reply()
	}
	p.refused.Add(1)
	f.log.Info("rejected", "remote", client.RemoteAddr(), "reply", refusal.String())
	if !p.ImplicitTLS {
		fmt.Fprintf(client, "%s\r\n", refusal.String())
	}
}

// healthHandler serves /metrics, and /readyz, which answers 200 while each listener has a member that accepts mail.
func (f *Frontend) healthHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(metric.Collector(f.writeMetrics))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError}))
	mux.HandleFunc("GET /readyz", f.serveReadiness)
	return mux
}

// serveReadiness also names the members that refuse the PROXY header, because their own status does not show this fault.
func (f *Frontend) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	verdict := "ok"
	for _, p := range f.ports {
		if !slices.ContainsFunc(p.members, (*member).acceptsMail) {
			verdict = "no member is accepting mail for " + p.Listen
			w.WriteHeader(http.StatusServiceUnavailable)
			break
		}
	}
	fmt.Fprintln(w, verdict)

	for _, p := range f.ports {
		for _, m := range p.members {
			if m.refusesHeader.Load() {
				fmt.Fprintf(w, "%s rejects the PROXY header; %s\n", m.SMTP, headerRemedy)
			}
		}
	}
}

func (f *Frontend) writeMetrics(w metric.Writer) {
	w.Gauge("frontend_sessions", "Open sessions.", float64(f.sessions.count()))
	for _, p := range f.ports {
		w.Counter("frontend_refused_total", "Connections rejected because a limit was reached or no member was accepting mail.",
			float64(p.refused.Load()), "listener", p.Listen)
		for _, m := range p.members {
			w.Gauge("frontend_member_ready", "1 if the member is accepting mail.",
				metric.Bool(m.acceptsMail()), "listener", p.Listen, "member", m.SMTP)
			w.Gauge("frontend_header_refused", "1 if the member rejects the PROXY header because this frontend is missing from proxy-from.",
				metric.Bool(m.refusesHeader.Load()), "listener", p.Listen, "member", m.SMTP)
		}
	}
}
