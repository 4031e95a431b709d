package admin

import (
	"context"
	"io"
	"net/http"

	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

// Config holds a Server's dependencies. The member supplies them, which keeps
// this package independent of Raft and disk storage. State, Proposer and most
// of the other interfaces are documented in doc.go.
type Config struct {
	Self     mail.MemberID
	State    State
	Proposer Proposer
	Contents Contents
	Host     status.Host
	Boundary Boundary
	CA       CA
	Backup   Backup
	Repair   Repair
	// CatchUp blocks until this member's state includes everything committed
	// before the call. Without a quorum, it fails after the time set by the
	// commit-timeout parameter.
	CatchUp func(ctx context.Context) error
	// FindMember checks that member id responds at addr, an address supplied by
	// an administrator. If so, this member starts using that address.
	FindMember func(ctx context.Context, id mail.MemberID, addr string) error
	Recipients Recipients
	Inventory  InventoryFunc // lists the messages in a mailbox
	// Salvage queues a message from an old data directory that the running
	// cluster never received, and returns its new queue ID.
	Salvage func(ctx context.Context, c command.Accept, content io.Reader) (mail.ID, error)
	// TestAlert sends a test alert from this member. If dryRun is set, it only
	// returns the alert's text.
	TestAlert func(ctx context.Context, dryRun bool) (api.AlertTest, error)
	// TestLogins has every member log in to the next hop at addr.
	TestLogins func(ctx context.Context, addr directory.Addr) []api.LoginResult
	// Tracking searches all members' records of what happened to each message.
	Tracking func(ctx context.Context, q api.Filter) (api.Tracked, error)
	// HasUnreportedRevert and SMTPOutage are passed to [status.Reporter].
	HasUnreportedRevert func(mail.MemberID) bool
	SMTPOutage          func(port string) string
	// Rates returns cluster-wide mail statistics for the given number of recent
	// minutes.
	Rates   func(minutes int) api.Rates
	Metrics []prometheus.Collector // other packages' metrics, served at /metrics
	Names   []string               // hostnames that /metrics accepts in the Host header
	Logger  hclog.Logger
}

// Recipients queries mailbox servers about recipients that aren't in the directory.
type Recipients interface {
	// Check returns an error if server can't be used to verify recipients in domain.
	Check(ctx context.Context, server directory.Addr, domain string) error
	// IsUnknown reports whether server says that address doesn't exist. It
	// returns false if there is no clear reply.
	IsUnknown(ctx context.Context, server directory.Addr, address string) bool
	// LastReply returns the most recent reply that this member received about a
	// recipient, and when it arrived. The time is zero if there is none.
	LastReply(mail.Address) (text string, at mail.Time)
}

// Server provides the HTTP handlers for the admin API and the health listener.
// Use New to create one.
type Server struct {
	Config
	reporter *status.Reporter
	// requests that were recently written to the access log
	logged  recentRequests
	running context.Context // canceled by Stop
	stop    context.CancelFunc

	importSlot chan struct{} // semaphore for queueLarge
}

// New returns a Server. It doesn't open any listeners. The caller serves the
// handlers returned by API (for local administrators), Remote (for clients on
// other hosts), Monitor (for local users who may only see the status) and
// Health.
func New(c Config) *Server {
	r := &status.Reporter{
		State:   c.State,
		Host:    c.Host,
		CA:      c.CA,
		CatchUp: c.CatchUp,
		Metrics: c.Metrics,
		Names:   c.Names,

		HasUnreportedRevert: c.HasUnreportedRevert,
		SMTPOutage:          c.SMTPOutage,
	}
	running, stop := context.WithCancel(context.Background())
	return &Server{Config: c, reporter: r, running: running, stop: stop, importSlot: make(chan struct{}, 1)}
}

// Status returns the cluster's status. Queue statistics may be a few seconds old.
func (s *Server) Status(ctx context.Context) api.Status {
	v := s.State.View()
	defer v.Close()
	return s.reporter.RecentStatus(ctx, v)
}

// showStatus returns the cluster's status. It rescans the queue unless the
// queue is long or the client allows cached statistics with recent=true.
func showStatus(c *call) (api.Status, error) {
	if c.isTrue("recent") {
		return c.reporter.RecentStatus(c.ctx, c.view), nil
	}
	return c.reporter.Status(c.ctx, c.view), nil
}

// Stop releases any long-polling requests so that the HTTP server can shut down.
func (s *Server) Stop() { s.stop() }

// API returns the handler for all endpoints under /v1/. It performs no access
// control, so it must only be exposed on the Unix socket or through Remote.
func (s *Server) API() http.Handler {
	mux := http.NewServeMux()
	for _, r := range routes {
		mux.HandleFunc(r.pattern, s.logAccess(r))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeProblem(w, api.NotFoundf("unknown endpoint %s %s", r.Method, r.URL.Path))
	})
	return mux
}

// Health returns the handler for the health listener, which serves /livez,
// /readyz, /active/ and /metrics.
func (s *Server) Health() http.Handler { return s.reporter.HealthHandler() }

// Active returns a handler for just the /active/ part of Health, which tells
// load balancers which database copy is active.
func (s *Server) Active() http.Handler { return s.reporter.ActiveHandler() }
