package status

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"mailraft/internal/metric"
)

// Health returns the handler of the health listener. Load balancers and monitoring use it without authentication, so it shows no
// mail and changes nothing. A copy is a mailbox server that stores a database, and only the active copy gets its mail.
//
//	/livez                   200 if the process replies
//	/readyz                  200 if the member accepts mail, else 503 and the reasons; ?verbose lists all checks
//	/active/DATABASE/COPY    200 if this copy is active, 404 while users leave it, 409 if passive, 503 without a quorum;
//	                         ?last answers without a quorum too
//	/metrics                 metrics for Prometheus
func (r *Reporter) Health() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", r.serveReadiness)
	mux.Handle("/active/", r.Active())
	mux.Handle("GET /metrics", r.checkName(r.metricsHandler()))
	return mux
}

// Active returns a handler that serves only /active of the health listener.
func (r *Reporter) Active() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /active/{database}/{copy}", r.serveActive)
	return mux
}

// checkName refuses requests for host names that are not ours. Otherwise a web page could read
// the metrics with the browser of an administrator: the page's own name only has to lead to our
// address (DNS rebinding). IP addresses and names without a dot are always allowed, because
// no stranger can own them.
func (r *Reporter) checkName(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		name := req.Host
		if host, _, err := net.SplitHostPort(name); err == nil {
			name = host
		}
		name = strings.ToLower(strings.TrimSuffix(name, "."))

		_, err := netip.ParseAddr(strings.Trim(name, "[]"))
		isAddress := err == nil
		isPublicName := !isAddress && strings.Contains(name, ".")
		isOurs := slices.ContainsFunc(r.Names, func(n string) bool { return strings.EqualFold(n, name) })
		if isPublicName && !isOurs {
			const format = "unknown host name %q; use the IP address, or add the name to http.names in the configuration"
			http.Error(w, fmt.Sprintf(format, name), http.StatusMisdirectedRequest)
			return
		}

		h.ServeHTTP(w, req)
	})
}

// serveReadiness replies to load balancers, which send mail only to members that are ready. If a check fails,
// SMTP rejects mail, too. The mail filters are not checked, because all members may use the same filter.
func (r *Reporter) serveReadiness(w http.ResponseWriter, req *http.Request) {
	var lines []string
	ready := true
	for _, c := range r.Host.Ready() {
		switch {
		case !c.OK:
			ready = false
			lines = append(lines, fmt.Sprintf("[-]%s %s", c.Name, c.Reason))
		case req.URL.Query().Has("verbose"):
			lines = append(lines, fmt.Sprintf("[+]%s ok", c.Name))
		}
	}

	if ready {
		lines = append(lines, "ok")
	} else {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprintln(w, strings.Join(lines, "\n"))
}

// catchUpTime limits how long a load balancer waits before it is told to ask another member.
const catchUpTime = time.Second

// drainTime lets HAProxy move the connections that still retry a replaced copy, before it ends all sessions of that copy.
const drainTime = 2 * time.Second

// serveActive replies to load balancers for IMAP, which send users only to the active copy. It catches up
// with the leader first, because a member that was stopped or cut off may have missed an activation.
//
// A load balancer may close the users' sessions with a copy that has become passive. It must not do that only because this
// member has no quorum. So the two cases have different codes, 409 and 503. With 404, HAProxy drains a copy: it keeps the
// sessions, and holds new connections.
//
// A load balancer that has just started remembers no active copy, and would lock all users out without a quorum. It adds the
// parameter "last" to get the copy that was active last. A member that has had no quorum since its start gives no such answer,
// because the others may have activated another copy while its host was off.
func (r *Reporter) serveActive(w http.ResponseWriter, req *http.Request) {
	ctx, cancel := context.WithTimeout(req.Context(), catchUpTime)
	defer cancel()
	isCurrent := r.CatchUp == nil || r.CatchUp(ctx) == nil
	if isCurrent {
		r.hasHadQuorum.Store(true)
	}

	mayBeStale := req.URL.Query().Has("last") && r.hasHadQuorum.Load()
	if !isCurrent && !mayBeStale {
		http.Error(w, "this member cannot reach a quorum; try another member", http.StatusServiceUnavailable)
		return
	}

	v := r.State.View()
	defer v.Close()
	d, ok := v.Database(req.PathValue("database"))
	name := req.PathValue("copy")
	isClosing := isCurrent && d.Active == name && d.PendingSwitchover(v.Tables.Applied().Time) != 0
	isJustReplaced := d.Active != name && d.Previous == name && time.Since(d.Since.Std()).Abs() < drainTime

	switch {
	case !ok || d.Copy(name) == nil:
		http.Error(w, "no such database or copy", http.StatusNotFound)
	case isClosing || isJustReplaced:
		http.Error(w, "this copy is draining", http.StatusNotFound)
	case d.Active != name:
		http.Error(w, "another copy is active", http.StatusConflict)
	default:
		fmt.Fprintln(w, "ok")
	}
}

func (r *Reporter) metricsHandler() http.Handler {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	reg.MustRegister(metric.Collector(r.writeMetrics))
	reg.MustRegister(r.Metrics...)
	return promhttp.HandlerFor(reg, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
}
