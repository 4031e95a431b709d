package admin

import (
	"context"
	"io"
	"net/http"

	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/fsm/command"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

// Config has the parts of a member that a Server needs in order to answer administrators. The member passes
// them in, so that this package depends on neither Raft nor disks.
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
	// CatchUp returns when the state of this member includes everything that was committed before
	// the call. Without a quorum it fails after commit-timeout.
	CatchUp func(ctx context.Context) error
	// FindMember makes this member look for another member at an address. It returns an error if that
	// member does not answer there.
	FindMember func(ctx context.Context, id mail.MemberID, addr string) error
	Recipients Recipients
	Inventory  InventoryFunc // lists the messages in a mailbox
	// Salvage accepts a message from a data directory that is out of use.
	Salvage func(ctx context.Context, c command.Accept, content io.Reader) (mail.ID, error)
	// TestAlert sends a test alert from this member. For a dry run, it only returns the text.
	TestAlert func(ctx context.Context, dryRun bool) (api.AlertTest, error)
	// Tracking searches the tracking records of all members.
	Tracking func(ctx context.Context, q api.Filter) (api.Tracked, error)
	// Rates returns the mail of the boundary in the last minutes.
	Rates   func(minutes int) api.Rates
	Metrics []prometheus.Collector // metrics of other packages, for /metrics
	Names   []string               // host names of the health listener
	Logger  hclog.Logger
}

// Recipients has the answers of mailbox servers about recipients that the directory does not list.
type Recipients interface {
	// Check returns an error if a server cannot be asked for recipients of a domain.
	Check(ctx context.Context, server, domain string) error
	// IsUnknown reports whether a server says that a recipient does not exist.
	IsUnknown(ctx context.Context, server, address string) bool
	// LastAnswer returns the last answer that this member has got about a recipient, and its time, which
	// is zero if there is none.
	LastAnswer(mail.Address) (text string, at mail.Time)
}

// Server answers the requests of the API and of the health listener.
type Server struct {
	Config
	reporter *status.Reporter
	logged   recentRequests
	running  context.Context // ends when Stop is called
	stop     context.CancelFunc
}

// New returns a server. It opens no listener: API, Remote and Health return handlers.
func New(c Config) *Server {
	r := &status.Reporter{
		State:   c.State,
		Host:    c.Host,
		CA:      c.CA,
		CatchUp: c.CatchUp,
		Metrics: c.Metrics,
		Names:   c.Names,
	}
	running, stop := context.WithCancel(context.Background())
	return &Server{Config: c, reporter: r, running: running, stop: stop}
}

// Status returns the status of the boundary. The numbers of the queue may be some seconds old.
func (s *Server) Status(ctx context.Context) api.Status {
	v := s.State.View()
	defer v.Close()
	return s.reporter.RecentStatus(ctx, v)
}

// showStatus returns the status of the boundary. It counts the queue again, unless the queue is long
// or the client accepts recent numbers.
func showStatus(c *call) (api.Status, error) {
	if c.isTrue("recent") {
		return c.reporter.RecentStatus(c.ctx, c.v), nil
	}
	return c.reporter.Status(c.ctx, c.v), nil
}

// Stop ends the requests that wait for an event, so that the HTTP server can shut down.
func (s *Server) Stop() { s.stop() }

// API returns the handler for all requests below /v1/. It allows everything, so it must be served
// only on the Unix socket, and through Remote.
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

// Health returns the handler of the health listener.
func (s *Server) Health() http.Handler { return s.reporter.Health() }

// Active returns the part of Health that tells load balancers the active copy.
func (s *Server) Active() http.Handler { return s.reporter.Active() }
