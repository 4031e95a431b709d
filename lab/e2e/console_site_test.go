//go:build e2e

package e2e

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/await"
)

// reportingSite simulates the status reports from a site's two servers. Copy a
// of DB2 is on m1's host, and copy b is on m2's.
type reportingSite struct {
	*boundary
	mu       sync.Mutex
	findings map[string][]api.Finding // guarded by mu; by copy
}

// setFindings sets the findings that a copy's server will report from now on.
func (s *reportingSite) setFindings(copy string, findings ...api.Finding) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.findings[copy] = findings
}

// report keeps sending a server's reports until the test ends. It ignores
// errors, because the test stops members.
func (s *reportingSite) report(copy string, m *loopback.Member, usual api.ServerReport) {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	s.t.Cleanup(func() { cancel(); running.Wait() })

	running.Go(func() {
		client := api.NewClient(m.Socket)
		defer client.Close()
		for await.Sleep(ctx, time.Second) {
			order := api.ServerRequest{Copy: copy, ServerReport: usual}
			s.mu.Lock()
			order.Findings = slices.Clone(s.findings[copy])
			s.mu.Unlock()
			_ = client.Post(ctx, "/v1/databases/DB2/server", nil, &order, &api.Change{})

			if copy == "a" { // while the first server is up, its mailboxes are replicated
				copied := map[string]string{"copy": "b", "data_through": time.Now().Add(-4 * time.Second).Format(time.RFC3339)}
				_ = client.Post(ctx, "/v1/databases/DB2/report", nil, copied, &api.Change{})
			}
		}
	})
}

// TestConsoleShowsSite keeps the overview open while a cluster's servers start
// reporting as a site, develop problems and finally fail over.
func TestConsoleShowsSite(t *testing.T) {
	params := map[string]string{"failover-after": "5s", "unresponsive-primary-timeout": "3s"}
	b := startWithOptions(t, loopback.Options{Dir: dirForPictures(t), Members: 2, Witness: true, Params: params})
	m1, m2 := b.Members[0], b.Members[1]
	first, second := startMaildirServer(t, "127.0.0.1"), startMaildirServer(t, "127.0.0.1")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+first.addr, "--copy", "b=lmtp://"+second.addr)
	b.cli("directory", "domain", "set", b.Domain, "--database", "DB2")
	b.cli("database", "remove", "DB1")
	b.newStrictClient(b.Domain, 2000).send(30, m1, m2)

	v := b.visitConsole()
	v.open("", 1440)
	v.awaitText("#answers", "Is mail accepted?")
	if err := v.check(`!document.querySelector("#servers").checkVisibility() && !document.querySelector("#q-readable")`); err != nil {
		t.Errorf("a cluster without reports is shown as a site: %v", err)
	}

	site := &reportingSite{boundary: b, findings: map[string][]api.Finding{}}
	usual := api.ServerReport{Users: api.UsersServed, HasPostfix: true, DiskFree: 131 << 30, DiskTotal: 200 << 30}
	site.report("b", m2, usual)
	usual.Queued = 2
	site.report("a", m1, usual)

	const firstCard, secondCard = `[aria-label="Server m1"]`, `[aria-label="Server m2"]`
	v.awaitText("#answers", "Yes, to m2")
	v.awaitText("#answers", "Yes, on m1")
	v.awaitText(firstCard, "2 messages queued")
	v.awaitText(secondCard, "s behind")
	v.checkOverviewWidths()
	v.takePicture("site")

	site.setFindings("a", api.Finding{Kind: api.FindingPostfixDown, Detail: "port 25: connection refused"})
	site.setFindings("b", api.Finding{Kind: api.FindingCertificateExpired, Detail: "port 993: " + strings.Repeat("w", 60) + ".test"})
	v.awaitText(firstCard, "Postfix is not responding: port 25")
	v.awaitText(secondCard, "A certificate is not valid: port 993")
	v.awaitText("#answers", "A certificate on m2 is not valid")
	v.checkOverviewWidths()

	site.setFindings("a")
	site.setFindings("b")
	v.awaitText("#answers", "Yes, to m2")

	b.kill(m1)
	first.stop()
	v.awaitText("#headline", "Users are on m2 after a failover")
	v.awaitText(secondCard, "serving users")
	v.awaitText(firstCard, "down")
	v.checkOverviewWidths()
	if err := v.Resize(1440, 990); err != nil { // the suggested fixes need room above the servers
		t.Fatal(err)
	}
	v.takePicture("site-failover")
	v.checkProblems()
}

// checkOverviewWidths checks the overview, which must already be open, at
// several window widths.
func (v *visitor) checkOverviewWidths() {
	v.t.Helper()
	for _, width := range []int64{390, 800, 1440} {
		v.checkWidth("", width)
	}
}
