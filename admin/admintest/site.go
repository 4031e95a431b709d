package admintest

import (
	"slices"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// NewSite returns a cluster that models a healthy pair of mailbox servers
// behind Postfix. M1 runs on the server with DB1's active copy "a", M2 runs on
// the server with copy "b", and the third member is a witness.
func NewSite(t *testing.T) *Boundary {
	t.Helper()
	// NewTopology also creates DB1 with copy "a", and the Put adds copy "b" to
	// it.
	b := NewTopology(t, 1, 1, Witness)
	b.Must(command.KindDatabase, command.DatabaseChange{
		Op:     ops.Put,
		Name:   "DB1",
		Copies: []tables.Copy{{Name: "b", Addr: "lmtp://127.0.0.2:24"}},
	})
	b.SetHealth("DB1", "a", true)
	b.SetHealth("DB1", "b", true)

	b.ReportReplication(command.DatabaseChange{})
	b.ReportServer("a", HealthyServer())
	b.ReportServer("b", HealthyServer())
	return b
}

// HealthyServer returns a report from a server that's healthy apart from the
// given problems.
func HealthyServer(faults ...api.FindingKind) api.ServerReport {
	r := api.ServerReport{Users: api.UsersServed, DiskFree: 80 << 30, DiskTotal: 200 << 30, Queued: 3, HasPostfix: true}
	r.HasPassedSelfTest = !slices.Contains(faults, api.FindingSelfTestFailed) && !slices.Contains(faults, api.FindingIMAPBroken)
	// The server's settings match those of the other server.
	r.MatchesPeer = true
	for _, kind := range faults {
		r.Findings = append(r.Findings, api.Finding{Kind: kind, Detail: "a detail"})
	}
	return r
}

// ReportServer commits r as the report from the server that hosts copy "a" or
// "b". The Boundary must have been created by NewSite.
func (b *Boundary) ReportServer(copy string, r api.ServerReport) {
	b.t.Helper()
	member := map[string]mail.MemberID{"a": M1, "b": M2}[copy]
	b.Must(command.KindServer, command.ServerReport{Database: "DB1", Copy: copy, Member: member, Report: r})
}

// ReportReplication commits a report that the passive copy has finished its
// initial sync and has all mail up to b.Now. To report failures, set them in c.
// The Boundary must have been created by NewSite.
func (b *Boundary) ReportReplication(c command.DatabaseChange) {
	b.t.Helper()
	v := b.View()
	d, _ := v.Database("DB1")
	v.Close()

	passive := map[string]string{"a": "b", "b": "a"}[d.Active]
	c.Op, c.Name, c.Copies = ops.Report, d.Name, []tables.Copy{{Name: passive, DataThrough: b.Now}}
	b.Must(command.KindDatabase, c)
}
