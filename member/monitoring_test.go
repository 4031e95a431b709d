package member

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/member/config"
)

// The dashboard and alert rules must only use series and labels that members export.
func TestMonitoringFilesMatchMetrics(t *testing.T) {
	dir := t.TempDir()
	h := newTestBoundary(t, 2, func(c *config.Config) { c.SMTP.TLSCert, c.SMTP.TLSKey = writeCertificate(t, dir) })
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	passive := tables.Copy{Name: "b", Addr: directory.Addr("maildir:" + t.TempDir())}
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{passive}})
	h.submit(0, []byte("Subject: waits\r\n\r\nfor a suspended queue\r\n"))
	h.rcpt(0, "eve@unknown.test") // is rejected
	expressions := append(dashboardExpressions(t), alertExpressions(t)...)
	if len(expressions) < 15 {
		t.Fatalf("found only %d expressions", len(expressions))
	}
	var missing []string
	begun := time.Now()
	h.until("the member has all series", func() bool { // some appear after the first checks of the database
		report := tables.ServerReport{HasPostfix: true, Findings: []tables.Finding{{Kind: tables.FindingPostfixDown}}}
		for _, name := range []string{"a", "b"} {
			h.propose(command.KindServer, command.ServerReport{Database: "DB1", Copy: name, Member: h.members[0].id.ID, Report: report})
		}

		text := h.metrics()
		missing = nil
		for _, e := range expressions {
			missing = append(missing, findMissing(e, text)...)
		}
		return len(missing) == 0 || time.Since(begun) > time.Minute
	})
	for _, m := range missing {
		t.Error(m)
	}
}

// metrics returns the first member's metrics as text.
func (h *testBoundary) metrics() string {
	h.t.Helper()
	resp, err := http.Get("http://" + h.members[0].cfg.HTTP.Listen + "/metrics")
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		h.t.Fatal(err)
	}
	return string(text)
}

// writeCertificate writes a certificate and its key.
func writeCertificate(t *testing.T, dir string) (cert, key string) {
	t.Helper()
	s := httptest.NewTLSServer(nil)
	defer s.Close()
	private, err := x509.MarshalPKCS8PrivateKey(s.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	for path, block := range map[string]*pem.Block{cert: {Type: "CERTIFICATE", Bytes: s.TLS.Certificates[0].Certificate[0]}, key: {Type: "PRIVATE KEY", Bytes: private}} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key
}

// expression is a PromQL query, along with a text template that refers to its
// labels in double braces.
type expression struct{ query, text string }

func dashboardExpressions(t *testing.T) (list []expression) {
	t.Helper()
	var dashboard struct {
		Panels []struct {
			Title, Description string
			Targets            []struct{ Expr, LegendFormat string }
		}
	}
	b, err := os.ReadFile("../docs/monitoring/mailraft-dashboard.json")
	if err == nil {
		err = json.Unmarshal(b, &dashboard)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range dashboard.Panels {
		if p.Title == "" || p.Description == "" || len(p.Targets) == 0 {
			t.Errorf("panel %q is missing a title, description or query", p.Title)
		}
		for _, x := range p.Targets {
			list = append(list, expression{x.Expr, x.LegendFormat})
		}
	}
	return list
}

var (
	ruleField        = regexp.MustCompile(`(?m)^ +(?:- )?(alert|expr|summary|description): (.+)$`)
	suggestedCommand = regexp.MustCompile("`[a-z]+ [^`]+`")
)

// alertExpressions returns the alert rules' expressions. It also checks that
// each rule has a summary and suggests a command to run.
func alertExpressions(t *testing.T) (list []expression) {
	t.Helper()
	b, err := os.ReadFile("../docs/monitoring/mailraft-alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, rule := range strings.Split(string(b), "- alert:")[1:] {
		fields := map[string]string{}
		for _, f := range ruleField.FindAllStringSubmatch("  - alert:"+rule, -1) {
			fields[f[1]] = f[2]
		}
		if fields["expr"] == "" || fields["summary"] == "" || !suggestedCommand.MatchString(fields["description"]) {
			t.Errorf("rule %s is missing an expression, summary or suggested command", fields["alert"])
		}
		if strings.HasPrefix(fields["expr"], "mailraft_frontend_") {
			continue // members don't export this series; package frontend tests it
		}
		list = append(list, expression{fields["expr"], fields["summary"] + fields["description"]})
	}
	return list
}

var (
	selector  = regexp.MustCompile(`(mailraft_\w+)(?:\{([^}]*)\})?`)
	matcher   = regexp.MustCompile(`(\w+)(=~?)"([^"]*)"`)
	grouping  = regexp.MustCompile(`\b(?:by|without|on) \(([^)]*)\)`)
	textLabel = regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`)
)

// findMissing describes the series, labels and values that e uses but metrics
// doesn't contain.
func findMissing(e expression, metrics string) (missing []string) {
	var samples []string // across all of the expression's series
	for _, s := range selector.FindAllStringSubmatch(e.query, -1) {
		found := regexp.MustCompile(`(?m)^`+s[1]+`[{ ].*$`).FindAllString(metrics, -1)
		if len(found) == 0 {
			missing = append(missing, "there is no series "+s[1])
			continue
		}
		samples = append(samples, found...)
		for _, m := range matcher.FindAllStringSubmatch(s[2], -1) {
			if m[1] != "job" && !strings.Contains(strings.Join(found, "\n"), m[1]+`="`+m[3]+`"`) {
				missing = append(missing, s[1]+" has no label "+m[0])
			}
		}
	}
	all := strings.Join(samples, "\n")
	var labels []string
	for _, g := range grouping.FindAllStringSubmatch(e.query, -1) {
		labels = append(labels, strings.Split(g[1], ", ")...)
	}
	for _, l := range textLabel.FindAllStringSubmatch(e.text, -1) {
		labels = append(labels, l[1])
	}
	for _, label := range labels {
		if label != "job" && label != "instance" && !regexp.MustCompile(`[{,]`+label+`="`).MatchString(all) { // Prometheus adds these two
			missing = append(missing, e.query+": no series has the label "+label)
		}
	}
	return missing
}
