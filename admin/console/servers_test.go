package console

import (
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
)

// newSiteStatus returns the status of a site whose passive server has stopped
// reporting.
func newSiteStatus() api.Status {
	st := newStatus()
	st.Answers.Readable = api.StatusAnswer{Value: api.ValueOK, Short: "Yes, on m1", Text: "They can."}
	st.Answers.Failover = api.StatusAnswer{Value: api.ValueNone, Short: "Unknown", Text: "m2 does not report."}

	active := api.Server{Name: "m1", Database: "DB1", Copy: "a", Active: true, Problems: []string{"A certificate expires <soon>."}}
	active.HasPostfix, active.Queued, active.Unmirrored = true, 7, 2
	active.Comparison = &api.Comparison{At: now, Count: 2, First: []string{"Postfix mynetworks"}}
	st.Servers = []api.Server{active, {Name: "m2", Database: "DB1", Copy: "b", Silent: true, Reported: now - 120_000}}
	st.Databases[0].Copies[1].Replication = &api.Replication{Unseeded: true, Seeding: api.Seeding{Mailboxes: 5, MailboxesDone: 3}}
	return st
}

func TestOverviewShowsTheServersToAllButAHelpdesk(t *testing.T) {
	answers := []string{"Can users read their mail?</h2>", "Would a failover work now? Unknown. m2 does not report."}
	servers := []string{"7 messages queued, 2 not mirrored", "A certificate expires &lt;soon&gt;.", "no report for", "not seeded yet",
		"3 of 5 mailboxes done", "such as Postfix mynetworks"}

	for _, role := range []tables.Role{tables.RoleClient, tables.RoleReader, tables.RoleMonitor, tables.RoleHelpdesk} {
		member := newFakeMember()
		member.role = string(role)
		member.set("GET /v1/status", newSiteStatus())
		c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}})

		_, page := c.get(c.base + "/")
		for _, want := range answers {
			if !strings.Contains(page, want) {
				t.Errorf("%s does not see %q", role, want)
			}
		}
		for _, text := range servers {
			if isShown := strings.Contains(page, text); isShown == (role == tables.RoleHelpdesk) {
				t.Errorf("%s sees %q: %t", role, text, isShown)
			}
		}
	}
}

func TestOverviewOmitsServersForStandaloneCluster(t *testing.T) {
	c := startConsole(t)
	_, page := c.get(c.base + "/")
	if strings.Contains(page, "halves") || !strings.Contains(page, `id="servers" data-live></div>`) {
		t.Errorf("page shows server panels for a cluster without a site:\n%s", page)
	}
}

func TestQuarantinedMailIsShownAtTheActiveCopy(t *testing.T) {
	st := newStatus()
	st.Databases[0].Quarantine = &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "bob@example.test", Messages: 4}}}
	member := newFakeMember()
	member.set("GET /v1/status", st)
	c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}})

	_, page := c.get(c.base + "/databases")
	active, passive, _ := strings.Cut(page, "mbx-b.test")
	if !strings.Contains(active, "bob@example.test: 4 messages") || strings.Contains(passive, "Quarantine") {
		t.Errorf("the page does not show the quarantined mail at copy a only:\n%s", page)
	}
}
