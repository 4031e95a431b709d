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
	"mailraft/member/statehash"
	"mailraft/smtpd/ingress"

	"github.com/prometheus/client_golang/prometheus"
)

// openAdmin connects the admin API to the parts of this member, and prepares its listeners. Package admin
// must not import these parts, so this file adapts them to the interfaces that package admin declares.
func (m *Member) openAdmin() {
	s := admin.New(admin.Config{
		Self:       m.id.ID,
		State:      m.fsm,
		Proposer:   host{m},
		Contents:   host{m},
		Host:       host{m},
		Boundary:   m,
		CA:         m.authority,
		Backup:     m.newSaver(),
		Repair:     m.repair,
		Recipients: m.verifier,
		CatchUp:    m.catchUp,
		FindMember: m.addresses.Find,
		Salvage:    m.queue.Salvage,
		Inventory:  m.inventories.Read,
		Tracking:   m.tracker.SearchAll,
		Rates:      m.sumRates,
		TestAlert: func(ctx context.Context, dryRun bool) (api.AlertTest, error) {
			return m.alerter.Test(ctx, dryRun) // openAlerts sets m.alerter below
		},
		Metrics: []prometheus.Collector{metric.Collector(m.writeMetrics)},
		Names:   append(m.cfg.HTTP.Names, m.cfg.Hostname),
		Logger:  m.log.Named("admin"),
	})

	m.openAlerts(s)
	m.addListeners(s)
	m.onClose(s.Stop) // called before the servers are closed, to end requests that wait for a change
}

// writeMetrics writes the counters of the components of the member.
func (m *Member) writeMetrics(w metric.Writer) {
	ingress.WriteMetrics(w, m.smtp, m.ports.Certificates)
	report.WriteMilterMetrics(w, m.milters)
	report.WriteDeliveryMetrics(w, m.deliverer.Counts(), m.queue)
	report.WriteContentMetrics(w, m.content.Stats(), m.replica.Stats(), m.repair)
}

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

// host implements admin.Proposer, admin.Contents and admin.Host. It is not the Member itself, because
// Propose and Ready mean something else there.
type host struct{ *Member }

// Propose proposes the change of an administrator. Without a quorum it fails with
// admin.ErrNoQuorum after commit-timeout.
func (h host) Propose(ctx context.Context, k command.Kind, body any) (command.Answer, error) {
	ctx, cancel := h.WithCommitTimeout(ctx)
	defer cancel()
	a, err := h.Member.Propose(ctx, k, body)
	if errors.Is(err, cluster.ErrNoQuorum) {
		err = fmt.Errorf("%w: %w", admin.ErrNoQuorum, err)
	}
	if err == nil {
		// The next request to this member must show the change.
		err = h.WaitApplied(ctx, a.Index)
	}
	return a, err
}

// Try returns what the state machine would answer to the entries, for a dry run. Nothing is added to the log.
func (h host) Try(entries [][]byte) []command.Answer { return h.fsm.Try(entries) }

// NewToken implements admin.Boundary.
func (m *Member) NewToken(ctx context.Context, order api.TokenOrder) (string, error) {
	token, add, err := m.authority.NewToken(ctx, order)
	if err != nil {
		return "", err
	}
	if _, err := proposal.RefusalAsError(host{m}.Propose(ctx, command.KindToken, add)); err != nil {
		return "", err
	}
	return token, nil
}

// TransferLeader implements admin.Boundary.
func (m *Member) TransferLeader(ctx context.Context, to mail.MemberID) (mail.MemberID, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	return m.node.AskTransfer(ctx, to)
}

// StateHash implements admin.Boundary. It writes an entry to the log at which every member hashes its
// state, and returns these hashes. It waits for commit-timeout at most.
func (m *Member) StateHash(ctx context.Context) ([]api.MemberHash, error) {
	ctx, cancel := m.WithCommitTimeout(ctx)
	defer cancel()
	mark, err := host{m}.Propose(ctx, command.KindMark, command.Mark{})
	if err != nil {
		return nil, err
	}
	return m.hashes.Collect(ctx, mark.Index), nil
}

// scheduleComparisons has the states of the members compared regularly, until ctx ends.
func (m *Member) scheduleComparisons(ctx context.Context) {
	s := statehash.Scheduler{State: m.fsm, Version: Version, CatchUp: m.catchUp, Propose: m.ProposeAndApply, Logger: m.log}
	s.Run(ctx)
}

// Unstored lists the messages that would be lost if the given member were removed, because no other has their content.
func (h host) Unstored(ctx context.Context, but mail.MemberID) ([]api.Unstored, error) {
	ctx, cancel := h.WithCommitTimeout(ctx)
	defer cancel()
	ids, err := h.repair.FindUnstored(ctx, but)
	v := h.fsm.View()
	defer v.Close()
	list := make([]api.Unstored, 0, len(ids))
	for _, id := range ids {
		if m, ok := v.Message(id); ok {
			list = append(list, recovery.UnstoredOf(m))
		}
	}
	return list, err
}

func (h host) Open(_ context.Context, id mail.ContentID) (io.ReadSeekCloser, error) {
	return h.queue.Open(id)
}
