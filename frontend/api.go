package frontend

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/pprof"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/metric"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// This file has the two HTTP interfaces of a front end. The command line uses a Unix socket to
// show the status and to drain the front end, which makes it refuse new mail before maintenance.
// Load balancers and monitoring use a TCP port with health checks and metrics.

// State shows whether a front end accepts mail.
type State string

// The states of a front end.
const (
	StateReady    State = "ready"
	StateDraining State = "draining"  // refuses new mail, but transactions are still open
	StateDrained  State = "drained"   // refuses new mail, and can be stopped
	StateNotReady State = "not-ready" // no member accepts mail
)

// Status describes the state of a front end. It is the response to GET /v1/frontend.
type Status struct {
	Name         string         `json:"name"`
	Site         string         `json:"site"`
	Hostname     string         `json:"hostname"`
	State        State          `json:"state"` // ready, draining, drained, not-ready
	Reason       string         `json:"reason,omitempty"`
	SMTP         []string       `json:"smtp"`
	HTTP         string         `json:"http"`
	Faults       []string       `json:"faults,omitempty"` // files and listeners that do not work
	Uptime       mail.Duration  `json:"uptime"`
	Sessions     int            `json:"sessions"`
	Transactions int            `json:"transactions"`
	Received     int64          `json:"received"` // messages accepted since the start
	Boundary     string         `json:"boundary"` // id of the cluster that gets the mail
	CertNotAfter mail.Time      `json:"certificate_not_after"`
	Members      []MemberStatus `json:"members"`
}

// MemberStatus describes a member (a server of the cluster), as known to the front end.
type MemberStatus struct {
	Name              string    `json:"name"`
	Address           string    `json:"address"` // of its cluster port
	Site              string    `json:"site"`
	Ready             bool      `json:"ready"`                // it accepts mail
	Reason            string    `json:"reason,omitempty"`     // otherwise the reason
	LastAnswer        mail.Time `json:"last_answer,omitzero"` // last answer to a poll
	Transactions      int       `json:"transactions"`         // open ones of this front end
	OtherTransactions int       `json:"other_transactions"`   // open ones of other clients
	Streams           int       `json:"streams"`              // idle connections
	HandedOver        int64     `json:"handed_over"`          // transactions handed over since the start
	Version           string    `json:"version,omitempty"`
}

// socketHandler returns the handler for the command line.
func (f *Frontend) socketHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/frontend", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, f.Status())
	})
	for op, drained := range map[string]bool{"drain": true, "undrain": false} {
		mux.HandleFunc("POST /v1/frontend/"+op, func(w http.ResponseWriter, _ *http.Request) {
			f.setDrained(drained)
			f.log.Info("operator request", "operation", op)
			writeJSON(w, http.StatusOK, f.Status())
		})
	}
	return mux
}

func writeJSON(w http.ResponseWriter, code int, doc any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(doc) // fails only if the client has gone
}

// Status returns the current state.
func (f *Frontend) Status() Status {
	c := f.smtp.Counts()
	s := Status{
		Name:         f.cfg.Name,
		Site:         f.cfg.Site,
		Hostname:     f.cfg.Hostname,
		State:        StateReady,
		SMTP:         f.ports.Addrs(),
		HTTP:         f.cfg.HTTP.Listen,
		Faults:       f.faults.List(),
		Uptime:       mail.Duration(time.Since(f.started).Milliseconds()),
		Sessions:     c.Open,
		Transactions: c.Transactions,
		Received:     c.Received,
		Boundary:     f.boundary.identity.Boundary,
		CertNotAfter: mail.At(f.boundary.identity.current().Cert.Leaf.NotAfter),
	}
	switch err := f.Ready(); {
	case f.draining.Load() && c.Transactions == 0:
		s.State = StateDrained
	case f.draining.Load():
		s.State = StateDraining
	case err != nil:
		s.State, s.Reason = StateNotReady, reasonText(err)
	}
	for _, m := range f.boundary.sortedMembers() {
		s.Members = append(s.Members, m.status())
	}
	slices.SortStableFunc(s.Members, func(a, b MemberStatus) int { return strings.Compare(a.Name, b.Name) })
	return s
}

func (m *member) status() MemberStatus {
	s := MemberStatus{Name: m.name(), Address: m.addr, Site: m.site(), Ready: true}
	if err := m.checkReady(time.Now()); err != nil {
		s.Ready, s.Reason = false, reasonText(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	s.Transactions = len(m.busy)
	s.OtherTransactions = m.foreignLoad
	s.Streams = len(m.idle)
	s.HandedOver = m.transactions
	s.Version = m.state.Version
	if !m.lastAnswer.IsZero() {
		s.LastAnswer = mail.At(m.lastAnswer)
	}
	return s
}

// healthHandler returns the handler for load balancers and monitoring. It is open to
// everybody who can connect, so it changes nothing.
func (f *Frontend) healthHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := f.Ready(); err != nil {
			http.Error(w, strings.TrimSpace("[-]smtp "+reasonText(err)), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	reg.MustRegister(metric.Collector(f.writeMetrics))
	mux.Handle("GET /metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError}))
	if f.cfg.HTTP.Pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}
