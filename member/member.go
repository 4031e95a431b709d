package member

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"mailraft/admin"
	"mailraft/cluster"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cluster/transport"
	"mailraft/deliver"
	"mailraft/deliver/callout"
	"mailraft/deliver/mx"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/files"
	"mailraft/internal/logbuffer"
	"mailraft/internal/mail"
	"mailraft/member/alert"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/copies"
	"mailraft/member/datadir"
	"mailraft/member/peering"
	"mailraft/member/proposal"
	"mailraft/member/tracker"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"
	"mailraft/smtpd/milter"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// Member is a running mailraft server. It adds to an Engine what a real process needs: the data
// directory, network ports, certificates, SMTP and the admin API. This file starts and stops the parts in order.
type Member struct {
	*Engine
	started time.Time
	ready   chan struct{} // see Ready

	unanswered sync.Map // it has the silence of each member that has not sent its report, by mail.MemberID

	port        *port.Port
	peers       *boundary.Peers
	addresses   *peering.Addresses
	greeter     *peering.Greeter
	authority   *boundary.Authority
	smtp        *smtpd.Server
	ports       *ingress.Ports   // for SMTP
	listeners   *admin.Listeners // for HTTP
	faults      *admin.Faults
	resolver    *mx.Resolver
	verifier    *callout.Verifier
	inventories *copies.Inventories
	milters     []*milter.Filter // in the order of the configuration
	tracker     *tracker.Tracker
	stopRates   func() // stores the last counts of mail; set by startRates

	transports map[string]deliver.Transport // by the scheme of the address
	alerter    *alert.Alerter
	users      smtpd.Users // nil if authentication is not configured
}

// hangTimeout limits how long Raft may take to stop.
const hangTimeout = 10 * time.Second

// Start opens the data directory and runs the member. It returns when every part is
// running, except listeners that cannot be opened yet. The member may not accept mail yet;
// /readyz reports when it does.
//
// fatal is called when the member can no longer keep its promises, for example
// because its disk fails. If it is nil, the process logs the error and exits.
func Start(c config.Config, log hclog.Logger, fatal func(error)) (_ *Member, err error) {
	if fatal == nil {
		fatal = func(err error) {
			log.Error("fatal error, shutting down", "error", datadir.AddRemedy(&c, err))
			logbuffer.Stderr.Close()
			os.Exit(datadir.ExitCode(err))
		}
	}

	m := &Member{Engine: newEngine(c, nil, log, fatal), started: time.Now(), ready: make(chan struct{})}
	m.faults = &admin.Faults{Find: m.findFaults, Logger: log}
	defer func() {
		if err != nil {
			m.close()
		}
	}()

	steps := []func() error{
		m.openDirectory,
		m.openStores,
		m.openCluster,
		m.openTracker,
		m.openMail,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return nil, datadir.AddRemedy(&c, err)
		}
	}

	m.openAdmin()
	m.openPorts()
	m.startServices()
	return m, nil
}

// openDirectory locks the data directory and reads the identity in it.
func (m *Member) openDirectory() error {
	unlock, err := files.LockDir(m.cfg.Dir)
	if err != nil {
		return err
	}
	m.onClose(unlock)

	m.id, err = datadir.OpenIdentity(m.cfg.Dir)
	if err != nil {
		return err
	}
	if err := m.id.CheckName(&m.cfg); err != nil {
		return err
	}
	m.id.Addr = m.cfg.Cluster.Advertise

	stop := m.fatal
	m.fatal = func(err error) {
		m.id.RecordDamage(err)
		stop(err)
	}
	return nil
}

// openStores opens the state, the content and the log. It heals damage in the log or the state if it may. Otherwise
// the member runs as long as it does not read the damaged part, because the others may need its vote.
func (m *Member) openStores() error {
	damage := m.id.KnownDamage()
	if damage == nil && m.id.Starts > 1 && !datadir.HasLog(&m.cfg) {
		damage = errors.New("the raft log is missing")
	}
	if damage != nil {
		if err := m.heal(damage); err != nil {
			m.log.Warn("cannot repair the log and state right now", "damage", damage, "reason", err)
		}
	}
	if err := m.id.FinishHealing(&m.cfg, vfs.Default); err != nil { // a crash or an error may have interrupted it
		return err
	}

	stores, err := datadir.OpenStores(&m.cfg, m.log, m.fatal)
	if datadir.IsDamage(err) {
		if reason := m.heal(err); reason != nil {
			return fmt.Errorf("%w; this member cannot repair itself now: %w", err, reason)
		}
		stores, err = datadir.OpenStores(&m.cfg, m.log, m.fatal)
	}

	err = m.useStores(stores, err)
	m.onClose(m.closeTracker)
	m.onClose(m.work.Wait) // background work ends before the stores are closed
	return err
}

// heal puts the log and the state aside, or returns why that is not safe now.
func (m *Member) heal(damage error) error {
	dialer, err := port.Dialer(port.Config{Credentials: m.id.Credentials, Now: cluster.WallTime})
	if err != nil {
		return err
	}
	defer dialer.Close()
	return peering.Heal(&m.cfg, m.id, vfs.Default, dialer.Dial, damage, m.log)
}

// restartToHeal requests a restart as soon as the next start can heal the damage that this one has left.
func (m *Member) restartToHeal(ctx context.Context) {
	damage := m.id.KnownDamage()
	if damage != nil && peering.AwaitRestart(ctx, &m.cfg, m.id, m.port.Dial, m.log) {
		m.requestRestart(fmt.Errorf("restarting to repair corruption now that the other members have a quorum of their own: %w", damage))
	}
}

// openCluster opens the port for connections between members, and starts Raft and the
// replication of content.
func (m *Member) openCluster() (err error) {
	opened := make(chan struct{}) // connections can arrive before the port is known here
	dial := func(ctx context.Context, addr, protocol string) (net.Conn, error) {
		<-opened
		return m.port.Dial(ctx, addr, protocol)
	}

	m.addresses = peering.NewAddresses(m.id, m.fsm, dial, m.cfg.Cluster.Peers, m.log)
	m.greeter = peering.New(peering.Config{
		Identity:       m.id,
		Addresses:      m.addresses,
		State:          m.fsm,
		Log:            m.stores.Log,
		Isolate:        m.isolate,
		Fatal:          m.fatal,
		ReportRollback: m.reportRollback,
		ReportRevert:   m.proposeRollback,
		Logger:         m.log.Named("peering"),
	})

	m.peers = &boundary.Peers{State: m.fsm, Accept: m.greeter.Accept}
	m.port, err = port.Listen(port.Config{
		Addr:        m.cfg.Cluster.Listen,
		Credentials: m.id.Credentials,
		Allow:       m.peers.Allow,
		Now:         cluster.WallTime,
		Logger:      m.log.Named("port"),
	})
	if err != nil {
		return fmt.Errorf("open cluster port %s: %w", m.cfg.Cluster.Listen, err)
	}
	close(opened)
	m.closeLater("cluster port", m.port)

	raftLogger := cluster.RaftLogger(m.log.Named("raft"))
	raftTransport := transport.New(m.port.Listener(port.Raft), m.addresses.Dial, m.greeter, m.id.ID.Contact(m.id.Addr), raftLogger)
	caller := link.NewClient(func(ctx context.Context, addr string) (net.Conn, error) {
		return m.addresses.Dial(ctx, addr, port.Link)
	}, m.log.Named("link"))
	m.onClose(caller.Close)

	err = m.openNode(Wires{
		Received:  m.cfg.Path("snapshots"),
		Transport: raftTransport,
		Link:      caller,
		MayVote:   m.greeter.MayVote,
		Abstains:  m.greeter.Abstains,
		Content: func(ctx context.Context, addr string) (net.Conn, error) {
			return m.addresses.Dial(ctx, addr, port.Content)
		},
		Ping:   m.addresses.Ping,
		PeerOf: peerID,
	})
	if err != nil {
		return err
	}
	m.work.Go(func() { m.greeter.Run(m.ctx, m.node) }) // this member does not vote until it has greeted the others

	m.authority = &boundary.Authority{
		Identity: m.id,
		State:    m.fsm,
		Proposer: m.Proposer,
		Recheck:  m.port.Recheck,
		Spawn:    m.work.Go,
		Logger:   m.log,
	}
	return nil
}

// isolate closes all connections with other members.
func (m *Member) isolate() {
	m.port.Drop(func(p pki.Identity) bool { return p.Role == pki.RoleMember })
}

// peerID returns the member that the certificate of a connection belongs to.
func peerID(c net.Conn) (mail.MemberID, bool) {
	p, ok := c.(*port.Conn)
	if !ok {
		return 0, false
	}
	return p.Peer().Member, true
}

// startServices starts everything that runs in the background and needs the ports or
// the certificates of the member. Engine.Serve starts the rest.
func (m *Member) startServices() {
	m.Serve(m.port.Listener(port.Content))
	m.work.Go(func() { m.authority.ServeJoins(m.ctx, m.port.Listener(port.Join)) })
	m.work.Go(func() { m.peers.DropRemoved(m.ctx, m.port) })
	m.run(m.authority.MaintainCertificate)
	m.work.Go(m.introduce)
	m.run(m.restartToHeal)
	m.runUnlessDamaged(m.stores.CountDeliveries)
	m.run(m.scheduleComparisons)
	m.work.Go(m.awaitReady)
	m.startRates()
	m.run(m.alerter.Run)
	m.work.Go(m.observeStatus)
	m.work.Go(m.serveMembers)
	m.work.Go(func() {
		if err := boundary.CompleteInit(m.ctx, m.id, m.node, m.fsm); err != nil && m.ctx.Err() == nil {
			m.fatal(fmt.Errorf("initialize cluster: %w", err))
		}
	})
}

// Ready returns a channel that is closed when this member has contact to a quorum, and the boundary
// counts it as up. From then on it accepts mail, unless it is a witness, or an operator has to do something first, for
// example add more members. /readyz names the reason. The channel is also closed when the member stops.
func (m *Member) Ready() <-chan struct{} { return m.ready }

func (m *Member) awaitReady() {
	defer close(m.ready)
	const interval = 50 * time.Millisecond
	for !m.node.Lease().Valid() || m.isDown(m.id.ID) {
		if !await.Sleep(m.ctx, interval) {
			return
		}
	}
}

// logServeError logs why a server ended, unless the member is stopping.
func (m *Member) logServeError(what string, err error) {
	if err != nil && m.ctx.Err() == nil {
		m.log.Error("server stopped unexpectedly", "server", what, "error", err)
	}
}

// stopTime limits how long each part may take to stop.
const stopTime = 15 * time.Second

// Stop ends the member in order. New mail is rejected, then running SMTP transactions
// and deliveries finish, then another member becomes leader, and then everything else stops.
func (m *Member) Stop() {
	m.queue.RejectNew()
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	if err := m.smtp.Drain(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		m.log.Warn("cannot drain SMTP sessions", "error", err)
	}
	m.logCloseError("SMTP", m.smtp.Close())
	m.stopDelivery() // before Raft stops, because the last results must be recorded
	m.stopRates()
	m.handOver()
	m.close()
}

// reportRollback records that mail may be missing that was accepted after a time, because a majority
// of the members was restored from older disk images.
func (m *Member) reportRollback(ctx context.Context, from mail.Time) error {
	return m.proposeRollback(ctx, command.Rollback{From: from})
}

func (m *Member) proposeRollback(ctx context.Context, report command.Rollback) error {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	_, err := proposal.RefusalAsError(m.Propose(ctx, command.KindRollback, report))
	return err
}

// introduce records the addresses, the host name and the site of the configuration in the replicated state.
func (m *Member) introduce() {
	settings := tables.MemberSettings{Host: m.cfg.Hostname, Site: m.cfg.Site}
	if !m.id.Witness {
		settings.SMTP = m.cfg.SMTP.MX()
	}
	m.greeter.Introduce(m.ctx, m.Proposer, settings)
}
