package member

import (
	"context"
	"errors"
	"fmt"
	"io"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/metric"
	"mailraft/member/proposal"
	"mailraft/member/recovery"
	"mailraft/member/report"
	"mailraft/member/settingsfile"
	"mailraft/member/statehash"
	"mailraft/smtpd/ingress"

	"github.com/prometheus/client_golang/prometheus"
)

// openAdmin creates the admin API server, the alerter and the HTTP listeners.
// Package admin must not import the member's components, so this file adapts
// them to the interfaces that it declares.
func (m *Member) openAdmin() {
	s := admin.New(admin.Config{
		Self:       m.id.ID,
		State:      m.fsm,
		Proposer:   adminHost{m},
		Contents:   adminHost{m},
		Host:       adminHost{m},
		Boundary:   m,
		CA:         m.authority,
		Backup:     m.newSaver(),
		Repair:     m.repair,
		Recipients: m.recipientVerifier,
		CatchUp:    m.catchUp,
		FindMember: m.addresses.Probe,
		Salvage:    m.queue.Salvage,
		Inventory:  m.mailboxInventories.Read,
		Tracking:   m.tracker.SearchAll,
		Rates:      m.sumRates,
		TestLogins: m.testLogins,
		TestAlert: func(ctx context.Context, dryRun bool) (api.AlertTest, error) {
			return m.alerter.Test(ctx, dryRun) // wrapped in a closure because m.alerter is nil until openAlerts, below
		},
		HasUnreportedRevert: m.greeter.HasUnreportedRevert,
		SMTPOutage:          m.smtpPorts.Outage,
		Metrics:             []prometheus.Collector{metric.Collector(m.writeMetrics)},
		Names:               append(m.cfg.HTTP.Names, m.cfg.Hostname),
		Logger:              m.log.Named("admin"),
	})

	m.settingsFile = &settingsfile.Syncer{
		Path:   m.cfg.SettingsFile,
		Self:   m.id.ID,
		State:  m.fsm,
		Caller: m.caller,
		Apply:  s.ApplySettingsFile,
		Logger: m.log.Named("settings"),

		CountExpected: func() int { return len(m.gatekeeper.Config().Cluster.Members) },
	}

	m.gatekeeper.CheckAdmission = s.CheckAdmission
	m.openAlerts(s)
	m.addListeners(s)
	m.onClose(s.Stop) // runs before the listeners close, to release long-polling requests
}

// writeMetrics writes the SMTP, milter, delivery and content metrics.
func (m *Member) writeMetrics(w metric.Writer) {
	ingress.WriteMetrics(w, m.smtp, m.smtpPorts.Certificates)
	report.WriteMilterMetrics(w, m.milters)
	report.WriteDeliveryMetrics(w, m.deliverer.Counts(), m.queue)
	report.WriteApplicationMetrics(w, m.deliverer.ApplicationCounts())
	report.WriteContentMetrics(w, m.content.Stats(), m.replica.Stats(), m.repair)
}

// newSaver returns the component that writes backups.
func (m *Member) newSaver() *recovery.Saver {
	return &recovery.Saver{
		Member:  m.id.Name,
		Version: Version,
		State:   m.fsm,
		Content: m.content,
		Replica: m.replica,
		Repair:  m.repair,
		Logger:  m.log,
	}
}

// adminHost adapts a Member to admin.Proposer, admin.Contents and admin.Host.
// It's a separate type because Member has its own Propose and Ready methods,
// which behave differently.
type adminHost struct{ *Member }

// Propose proposes an administrator's change and waits for this member to apply
// it. Without a quorum, it waits as long as the commit-timeout parameter
// allows, and returns an error wrapping admin.ErrNoQuorum.
func (h adminHost) Propose(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	ctx, cancel := h.WithCommitTimeout(ctx)
	defer cancel()
	result, err := h.Member.Propose(ctx, k, body)
	if errors.Is(err, cluster.ErrNoQuorum) {
		err = fmt.Errorf("%w: %w", admin.ErrNoQuorum, err)
	}
	if err == nil {
		// Make sure the client's next request to this member sees the change.
		err = h.WaitApplied(ctx, result.Index)
	}
	return result, err
}

// Try performs a dry run. It returns the results that the entries would
// produce, without adding them to the log.
func (h adminHost) Try(entries [][]byte) []command.Result { return h.fsm.Try(entries) }

// NewToken creates a join token and records its hash in the replicated state.
// It implements admin.Boundary.
func (m *Member) NewToken(ctx context.Context, req api.TokenRequest) (string, error) {
	token, add, err := m.authority.NewToken(ctx, req)
	if err != nil {
		return "", err
	}
	if _, err := proposal.RejectionAsError(adminHost{m}.Propose(ctx, command.KindToken, add)); err != nil {
		return "", err
	}
	return token, nil
}

// TransferLeader transfers leadership to the given member, or to any suitable
// one if to is 0. It gives up after commit-timeout. It implements
// admin.Boundary.
func (m *Member) TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	return m.node.RequestTransfer(ctx, to)
}

// StateHash returns each member's hash of the replicated state at the same log
// index, so that they can be compared to detect divergence. It proposes a mark
// (an entry that makes every member hash its state) and collects the results,
// waiting at most commit-timeout. It implements admin.Boundary.
func (m *Member) StateHash(ctx context.Context) ([]api.MemberHash, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	mark, err := adminHost{m}.Propose(ctx, command.KindMark, command.Mark{})
	if err != nil {
		return nil, err
	}
	return m.hashes.Collect(ctx, mark.Index), nil
}

// scheduleHashComparisons triggers periodic state hash comparisons until ctx is done.
func (m *Member) scheduleHashComparisons(ctx context.Context) {
	s := statehash.Scheduler{State: m.fsm, Version: Version, CatchUp: m.catchUp, Propose: m.ProposeAndApply, Logger: m.log}
	s.Run(ctx)
}

// MissingContent returns the messages that would be lost by removing the given
// member, because no other member has their content.
func (h adminHost) MissingContent(ctx context.Context, without mail.MemberID) ([]api.MissingContent, error) {
	ctx, cancel := h.WithCommitTimeout(ctx)
	defer cancel()
	ids, err := h.repair.FindMissingContent(ctx, without)
	v := h.fsm.View()
	defer v.Close()
	list := make([]api.MissingContent, 0, len(ids))
	for _, id := range ids {
		if m, ok := v.Message(id); ok {
			list = append(list, recovery.MissingContentOf(m))
		}
	}
	return list, err
}

// Open returns a reader for a message's content. It implements admin.Contents.
func (h adminHost) Open(_ context.Context, id mail.ContentID) (io.ReadSeekCloser, error) {
	return h.queue.Open(id)
}
