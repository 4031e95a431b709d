package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/recovery"
	"mailraft/resubmit"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"
)

// release is set for releases by -ldflags "-X mailraft/member.release=1.0.0".
var release string

// Version is the version of this binary: the release, or the next release with the
// commit that the binary was built from.
var Version = cmp.Or(release, "0.1.0-dev"+revision())

// revision returns the commit of the source as build metadata (semver.org, item 10),
// or nothing if it is unknown.
func revision() (s string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, x := range info.Settings {
		switch {
		case x.Key == "vcs.revision":
			s = "+" + x.Value[:min(12, len(x.Value))]
		case x.Key == "vcs.modified" && x.Value == "true":
			s += ".modified"
		}
	}
	return s
}

// openAdmin prepares the socket for the command line and the HTTP listener for health and
// metrics.
func (m *Member) openAdmin() error {
	raftMetrics, err := status.RaftMetrics()
	if err != nil {
		return err
	}
	s := admin.New(admin.Config{State: m.fsm, Proposer: proposer{m}, Contents: contents{m}, Host: host{m}, Boundary: m, CA: m.authority, Backup: m.newSaver(), Recipients: m.verifier, CatchUp: m.catchUp, FindMember: m.addresses.Find, Salvage: m.queue.Salvage,
		Inventory: m.readInventory, Tracking: m.searchTracking, Rates: m.rates.Sum,
		TestAlert: func(ctx context.Context, dryRun bool) (api.AlertTest, error) { return m.alerter.Test(ctx, dryRun) },
		Metrics:   []prometheus.Collector{raftMetrics, collector{m}}, Names: append(m.cfg.HTTP.Names, m.cfg.Hostname), Logger: m.log.Named("admin")})
	socket, health := m.newHTTP("socket", s.API()), admin.PublicServer(m.withProfiles(s.Health()), m.log.Named("health"))
	m.httpPorts = []*admin.Port{
		{Name: "the socket for commands", Listen: func() (net.Listener, error) { return admin.Listen(m.cfg.Socket, 0o600) }, Serve: m.serveHTTP("socket", socket)},
		{Name: "the HTTP listener", Listen: func() (net.Listener, error) { return net.Listen("tcp", m.cfg.HTTP.Listen) }, Serve: m.serveHTTP("health", health)},
	}
	m.openAlerts(s)
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" { // systemd has created it for the group of the service
		path, monitor := filepath.Join(dir, filepath.Base(api.MonitorSocket)), admin.PublicServer(s.Monitor(), m.log.Named("monitor"))
		m.httpPorts = append(m.httpPorts, &admin.Port{Name: "the socket for monitoring", Serve: m.serveHTTP("monitor", monitor),
			Listen: func() (net.Listener, error) { return admin.Listen(path, 0o660) }})
	}
	m.serveRemote(s)
	m.onClose(s.Stop) // called before the servers are closed, to end requests that wait for a change
	return nil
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

func (m *Member) newHTTP(what string, h http.Handler) *http.Server {
	return &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, ErrorLog: m.log.Named(what).StandardLogger(nil)}
}

// serveHTTP returns a function that serves a listener until the member stops.
func (m *Member) serveHTTP(what string, srv *http.Server) func(net.Listener) {
	m.onClose(func() {
		ctx, cancel := context.WithTimeout(context.Background(), handlersTime)
		defer cancel()
		_ = srv.Shutdown(ctx) // waits for handlers, because the state is closed soon
		_ = srv.Close()
	})
	return func(l net.Listener) {
		m.work.Go(func() {
			if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				m.logServeError(what, err)
			}
		})
	}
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

// host implements admin.Host.
type host struct{ m *Member }

// Ready returns the conditions under which this member accepts mail.
func (h host) Ready() []api.Check {
	m := h.m
	v := m.fsm.View()
	defer v.Close()
	b, _ := v.Boundary()
	self, _ := v.Member(m.id.ID)
	free, pressure := m.content.Stats().Free, m.Pressure()
	check := func(name string, ok bool, reason, command string) api.Check {
		if ok {
			reason, command = "", ""
		}
		return api.Check{Name: name, OK: ok, Reason: reason, Command: command}
	}
	settings := m.fsm.Settings()
	noQuorum, command := "no lease: no contact to a quorum, or the state lags behind", "mailraft boundary members"
	if why, waits := m.greeter.Limits(); waits {
		noQuorum, command = why, "mailraft boundary reinstate --help"
	} else if why != "" {
		noQuorum = "it does not vote until it has caught up: " + why
	}
	return []api.Check{
		check("quorum", m.node.Lease().Valid(), noQuorum, command),
		check("voters", b.Opened, fmt.Sprintf("%d of %d voters (min-voters) have joined", len(b.Voters), v.Params().MinVoters), "mailraft boundary token"),
		check("member", self.Up, "the boundary has marked this member as down", "mailraft boundary members"),
		check("disk", free < 0 || free >= m.cfg.Disk.Min(), fmt.Sprintf("%d bytes are free in %s, space-min is %s", free, m.cfg.Dir, m.cfg.Disk.SpaceMin), "df -h "+m.cfg.Dir),
		check("pressure", pressure.Level < resubmit.High, "back pressure is high: "+pressure.Reason(), "mailraft queue list"),
		check("in-service", !m.queue.Stopping() && !self.Draining, "it is being drained or shut down", "mailraft boundary members"),
		check("voter", settings.Voter(m.id.ID), "this member has no vote yet", "mailraft boundary members"),
		check("shadow", canBeShadowed(settings, m.id.ID), "no other member can store copies of its messages (shadow-message-preference is "+settings.Params.ShadowMessagePreference+")", "mailraft boundary members"),
	}
}

// canBeShadowed reports whether the messages of a member can have a shadow server, or
// need none.
func canBeShadowed(s *tables.Settings, primary mail.MemberID) bool {
	return !s.Params.ShadowRedundancyEnabled || !s.Params.RejectMessageOnShadowFailure ||
		slices.ContainsFunc(s.Members, func(m tables.Member) bool { return s.CanShadow(&m, primary) })
}

// Status implements admin.Host.
func (h host) Status(ctx context.Context) api.MemberStatus {
	m := h.m
	s := m.describeSelf()
	leader, addr := m.node.Leader()
	var seen leaderView
	var asked sync.WaitGroup
	asked.Go(func() { seen = m.leaderView(ctx, leader, addr) })
	reports := m.collectReports(ctx, s) // at the same time, because a member that hangs delays both
	asked.Wait()
	s.TimeTrusted, s.TimeAhead, s.Peers, s.Stuck, s.WaitingWhy = seen.Trusted, seen.Ahead, seen.Peers, seen.Stuck, seen.Waiting
	s.Suspicions = seen.Suspicions
	s.Away, s.Reports, s.Silent = seen.Away, reports, m.awayPeers()
	if _, last := m.fsm.Applied(); leader == 0 {
		s.StateAge = mail.Duration(max(mail.At(cluster.WallTime()).Sub(last), 0).Milliseconds())
	}
	return s
}

// describeSelf returns what this member knows without asking others.
func (m *Member) describeSelf() api.MemberStatus {
	raft := m.node.Stats()
	number := func(name string) uint64 { n, _ := strconv.ParseUint(raft[name], 10, 64); return n }
	leader, _ := m.node.Leader()
	applied, _ := m.fsm.Applied()
	disk, received, destinations := m.content.Stats(), m.smtp.Counts(), m.deliverer.Status().Destinations
	refill := api.Refill(m.repair.Progress())
	s := api.MemberStatus{ID: m.id.ID, Name: m.cfg.Name, Version: Version, Role: roleOf(raft["state"]), Leader: leader,
		Term: number("term"), CommitIndex: number("commit_index"), AppliedIndex: applied,
		Lag:       number("last_log_index") - min(number("last_log_index"), max(applied, number("applied_index"))),
		LeaseLeft: mail.Duration(max(m.node.Lease().Left(), 0).Milliseconds()), DiskFree: disk.Free, DiskTotal: diskTotal(m.cfg.Dir),
		ContentBytes: disk.Bytes, ContentSegments: disk.Segments, ContentMissing: int(refill.Missing), Refill: refill, Scrub: api.Scrub(m.repair.ScrubProgress()),
		StateBytes: m.stores.State.Size(), LogBytes: m.stores.Log.Size(), TrackedSince: m.tracker.Oldest(), SMTPCerts: m.smtpCertificates(), CertNotAfter: mail.At(m.id.Credentials().Cert.Leaf.NotAfter),
		Pressure: pressureView(m.Pressure()), Sessions: received.Open, Accepting: received.PerSecond, Out: m.describeDeliveries(destinations), Uptime: mail.Duration(time.Since(m.started).Milliseconds()), Draining: m.queue.Stopping(),
		Milters: m.milterViews(), Unusable: m.unusableDestinations(destinations), Faults: m.faults.List(), FrontendProblems: m.frontends.list()}
	for _, n := range m.greeter.Notices() {
		s.Notices = append(s.Notices, api.Notice(n))
	}
	return s
}

func (m *Member) smtpCertificates() (list []api.Certificate) {
	for _, l := range m.ports.Certificates.Lives() {
		list = append(list, api.Certificate{File: l.File, NotBefore: mail.At(l.From), NotAfter: mail.At(l.Until)})
	}
	return list
}

// pressureView converts back pressure for the admin API.
func pressureView(p resubmit.Pressure) api.Pressure {
	v := api.Pressure{Level: p.Level.String()}
	for _, r := range p.Resources {
		v.Resources = append(v.Resources, api.Resource{Name: r.Name, Value: r.Value, Level: r.Level.String(), Medium: r.Medium, High: r.High, Left: r.Left})
	}
	return v
}

func stuckView(x resubmit.Stuck) api.Stuck {
	why := x.Why
	if x.Text != "" {
		why += ": " + x.Text
	}
	return api.Stuck{Database: x.Database, Why: why, Since: mail.At(x.Since), Waits: x.Waits}
}

func roleOf(raftState string) string {
	switch raftState {
	case "Leader":
		return "leader"
	case "Candidate":
		return "candidate"
	case "Shutdown":
		return "stopped"
	}
	return "follower"
}

// diskTotal returns the size of a file system in bytes, or -1 if it is unknown.
func diskTotal(dir string) int64 {
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(dir), &s); err != nil {
		return -1
	}
	return int64(s.Blocks) * s.Bsize
}

// leaderView contains what only the leader knows about the members.
type leaderView struct {
	Trusted bool             `json:"trusted"`
	Ahead   mail.Duration    `json:"ahead"`
	Peers   []api.PeerStatus `json:"peers"`
	Stuck   []api.Stuck      `json:"stuck,omitempty"`
	Waiting string           `json:"waiting,omitempty"` // why resubmit requests wait

	Away map[mail.MemberID]mail.Duration `json:"away,omitempty"` // how long members have not replied

	Suspicions map[string]api.Suspicion `json:"suspicions,omitempty"`
}

// leaderViewTime limits how long to wait for the leader, which may be down.
const leaderViewTime = time.Second

// leaderView asks the leader for its view. If there is no leader, or if it does not
// answer, the view has only what this member sees itself: which members do not reply.
func (m *Member) leaderView(ctx context.Context, leader mail.MemberID, addr string) leaderView {
	if leader == m.id.ID {
		return m.ownView()
	}
	own := leaderView{Away: m.awayPeers()}
	if leader == 0 {
		return own
	}
	var lv leaderView
	ctx, cancel := context.WithTimeout(ctx, leaderViewTime)
	defer cancel()
	b, err := m.caller.Call(ctx, addr, kindStatus, nil)
	if err == nil {
		err = json.Unmarshal(b, &lv)
	}
	if err != nil {
		m.log.Debug("cannot ask the leader about the members", "error", err)
		return own
	}
	return lv
}

func (m *Member) handleStatus(context.Context) ([]byte, error) { return json.Marshal(m.ownView()) }

// ownView returns this member's view. It is complete only on the leader.
func (m *Member) ownView() leaderView {
	lv := leaderView{Away: m.awayPeers()}
	ahead, trusted := m.node.Trusted()
	lv.Trusted, lv.Ahead = trusted, mail.Duration(max(ahead, 0).Milliseconds())
	for _, x := range m.Stuck() {
		lv.Stuck = append(lv.Stuck, stuckView(x))
	}
	lv.Suspicions = map[string]api.Suspicion{}
	for database, x := range m.manager.Suspicions() {
		lv.Suspicions[database] = api.Suspicion(x)
	}
	_, lv.Waiting = m.boundaryPressure()
	now := cluster.BootTime()
	for _, r := range m.node.Heartbeats() {
		p := api.PeerStatus{ID: r.Member, AppliedIndex: r.Applied, Complete: r.Complete, Format: r.Format}
		if at, ok := m.node.LastGrant(r.Member); ok {
			p.LastLease = mail.Duration((now - at).Milliseconds())
		}
		offset := r.Wall.Add(now - r.At).Sub(mail.At(cluster.WallTime()))
		p.ClockOffset = mail.Duration(max(offset, -offset).Milliseconds())
		lv.Peers = append(lv.Peers, p)
	}
	slices.SortFunc(lv.Peers, func(a, b api.PeerStatus) int { return cmp.Compare(a.ID, b.ID) })
	return lv
}
