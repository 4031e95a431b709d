package member

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/cluster"
	"mailraft/cluster/port"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/recovery"

	"github.com/prometheus/client_golang/prometheus"
)

// openAdmin prepares the socket for the command line and the HTTP listener for health and
// metrics.
func (m *Member) openAdmin() error {
	raftMetrics, err := status.RaftMetrics()
	if err != nil {
		return err
	}
	s := admin.New(admin.Config{State: m.fsm, Proposer: proposer{m}, Contents: contents{m}, Host: host{m}, Boundary: m, CA: m.authority, Backup: m.newSaver(), Recipients: m.verifier, CatchUp: m.catchUp, FindMember: m.addresses.Find, Salvage: m.queue.Salvage,
		Inventory: m.inventories.Read, Tracking: m.tracker.SearchAll, Rates: m.sumRates,
		TestAlert: func(ctx context.Context, dryRun bool) (api.AlertTest, error) { return m.alerter.Test(ctx, dryRun) },
		Metrics:   []prometheus.Collector{raftMetrics, collector{m}}, Names: append(m.cfg.HTTP.Names, m.cfg.Hostname), Logger: m.log.Named("admin")})
	m.openAlerts(s)
	m.addListeners(s)
	m.onClose(s.Stop) // called before the servers are closed, to end requests that wait for a change
	return nil
}

// addListeners prepares the HTTP listeners, which openPorts opens.
func (m *Member) addListeners(s *admin.Server) {
	m.listeners = &admin.Listeners{Go: m.work.Go, Logger: m.log}
	m.listeners.AddSocket(m.cfg.Socket, s.API())
	m.listeners.AddHealth(m.cfg.HTTP.Listen, m.withProfiles(s.Health()))
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" { // systemd has created it for the group of the service
		m.listeners.AddMonitor(filepath.Join(dir, filepath.Base(api.MonitorSocket)), s.Monitor())
	}
	clients := boundary.Clients{Peers: m.peers, Authority: m.authority}
	remote := admin.TrustedServer(s.Remote(clients), m.log.Named("API"))
	remote.ConnContext = boundary.ConnContext
	m.listeners.Add("the API on the cluster port", remote, func() (net.Listener, error) { return m.port.Listener(port.API), nil })
	m.onClose(func() { m.listeners.Close(handlersTime) }) // waits for handlers, because the state is closed soon
}

// handlersTime is how long running requests may take when the member stops.
const handlersTime = 3 * time.Second

// withProfiles adds Go's profiles if the configuration enables them. They contain no
// mail, but creating them takes processor time.
func (m *Member) withProfiles(h http.Handler) http.Handler {
	if !m.cfg.HTTP.Pprof {
		return h
	}
	mux := http.NewServeMux()
	mux.Handle("/", h)
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

func (m *Member) newSaver() *recovery.Saver {
	return &recovery.Saver{Member: m.id.Name, Version: Version, State: m.fsm, Content: m.content, Replica: m.replica, Repair: m.repair, Logger: m.log}
}

// proposer proposes the changes of administrators. Without a quorum it fails with
// admin.ErrNoQuorum after commit-timeout.
type proposer struct{ m *Member }

func (p proposer) Propose(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	ctx, cancel := p.m.WithCommitTimeout(ctx)
	defer cancel()
	a, err := p.m.Propose(ctx, k, body)
	if errors.Is(err, cluster.ErrNoQuorum) {
		err = fmt.Errorf("%w: %w", admin.ErrNoQuorum, err)
	}
	if err == nil {
		// The next request to this member must show the change.
		err = p.m.WaitApplied(ctx, a.Index)
	}
	return a, err
}

// NewToken implements admin.Boundary.
func (m *Member) NewToken(ctx context.Context, order api.TokenOrder) (string, error) {
	token, add, err := m.authority.NewToken(ctx, order)
	if err != nil {
		return "", err
	}
	a, err := proposer{m}.Propose(ctx, command.KindToken, add)
	if err != nil {
		return "", err
	}
	if a.Refused != nil {
		return "", a.Refused
	}
	return token, nil
}

func (p proposer) Try(entries [][]byte) []command.Answer { return p.m.fsm.Try(entries) }

// contents implements admin.Contents.
type contents struct{ m *Member }

func (c contents) Unheld(ctx context.Context, but mail.MemberID) ([]api.Unheld, error) {
	ctx, cancel := c.m.WithCommitTimeout(ctx)
	defer cancel()
	ids, err := c.m.repair.FindUnheld(ctx, but)
	v := c.m.fsm.View()
	defer v.Close()
	list := make([]api.Unheld, 0, len(ids))
	for _, id := range ids {
		if m, ok := v.Message(id); ok {
			list = append(list, recovery.UnheldOf(m))
		}
	}
	return list, err
}

func (c contents) Open(_ context.Context, id mail.ContentID) (io.ReadSeekCloser, error) {
	return c.m.queue.Open(id)
}
