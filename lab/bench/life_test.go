package bench

import (
	"bytes"
	"context"
	"encoding/xml"
	"net/mail"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRealMailHasThePublishedSizes(t *testing.T) {
	var sizes []float64
	var sum float64
	var l testMessage
	for n := range realMail.Messages {
		l = sharedCorpus().generate(realMail, n, l.text[:0])
		sizes = append(sizes, float64(len(l.text)))
		sum += float64(len(l.text))
	}
	if kb := sum / float64(len(sizes)) / 1024; kb < 68 || kb > 88 {
		t.Errorf("mean size %.0f KB, want about 75", kb)
	}
	if kb := median(sizes) / 1024; kb < 21 || kb > 28 {
		t.Errorf("median size %.0f KB, want about 24", kb)
	}
}

func TestGeneratedMessagesNeedNoDotStuffing(t *testing.T) {
	for n := range 200 {
		text := sharedCorpus().generate(realMail, n, nil).text
		if _, err := mail.ReadMessage(bytes.NewReader(text)); err != nil {
			t.Fatalf("letter %d: %v", n, err)
		}
		if bytes.Contains(text, []byte("\n.")) {
			t.Fatalf("message %d has a line that starts with a dot", n)
		}
	}
}

func TestScenarioFailsIfMailDoesNotArrive(t *testing.T) {
	addr, accepted := startTestServer(t)
	mailboxes, err := newSink()
	if err != nil {
		t.Fatal(err)
	}
	defer mailboxes.close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		for accepted.Load() < 3 && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		cancel()
	}()
	s := Scenario{Messages: 3, Sessions: 1, Size: 1000, Recipients: 1}
	if _, err := s.run(ctx, []string{addr}, mailboxes); err == nil {
		t.Error("got a rate for mail that was accepted but never delivered")
	}
}

// exampleReport returns results in which mailraft has twice Postfix's
// throughput and four times its latency.
func exampleReport() report {
	r := report{conditions: "Commit X", rounds: 1, figures: Figures{Accepts: 600 * time.Millisecond}}
	for _, s := range scenarios {
		r.delivered = append(r.delivered, []ScenarioResults{
			{System: "Postfix", Scenario: s, Runs: []ScenarioRun{{Rate: 100, Latency: 2 * time.Millisecond}}},
			{System: "mailraft", Scenario: s, Runs: []ScenarioRun{{Rate: 200, Latency: 8 * time.Millisecond}}},
		})
	}
	for _, s := range relayScenarios {
		r.relayed = append(r.relayed, []ScenarioResults{
			{System: "Postfix, same hash", Scenario: s, Runs: []ScenarioRun{{Rate: 20}}},
			{System: "Postfix, tuned", Scenario: s, Runs: []ScenarioRun{{Rate: 200}}},
			{System: "mailraft", Scenario: s, Runs: []ScenarioRun{{Rate: 100}}},
		})
	}
	r.congested = r.delivered[0]
	for i, system := range []string{"Postfix", "mailraft"} {
		run := Run{Messages: 100 * (i + 1), Time: time.Second}
		r.accepted = append(r.accepted, Row{System: system, Cell: Cell{Size: 10 << 10, Sessions: 1}, Runs: []Run{run}})
	}
	return r
}

func TestChartShowsALongerLatencyAsALoss(t *testing.T) {
	var speeds []float64
	for _, b := range exampleReport().bars() {
		speeds = append(speeds, b.speed)
	}
	if want := []float64{2, 2, 2, 0.25, 2}; !slices.Equal(speeds, want) {
		t.Errorf("speeds %v, want %v", speeds, want)
	}
}

func TestReportWritesPageChartAndReadme(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"development", "pictures"} {
		if err := os.MkdirAll(filepath.Join(root, "docs", dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	before := read("../../README.md")
	if err := os.WriteFile(filepath.Join(root, "README.md"), []byte(before), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := exampleReport().save(root); err != nil {
		t.Fatal(err)
	}
	after := read(filepath.Join(root, "README.md"))
	figures := []string{"**200 messages per second**", "2.0 times", "**5.0 times**", "0.5 times", "**0.25 times**", "**0.6 s**"}
	for _, figure := range figures {
		if !strings.Contains(after, figure) {
			t.Errorf("the README is missing %q", figure)
		}
	}
	if readmeFigures.ReplaceAllString(after, "") != readmeFigures.ReplaceAllString(before, "") {
		t.Error("unrelated lines of the README changed")
	}
	if page := read(filepath.Join(root, "docs/development/benchmarks.md")); strings.Contains(page, "%!") {
		t.Errorf("the page is badly formatted:\n%s", page)
	}
	if err := xml.Unmarshal([]byte(read(filepath.Join(root, "docs", "pictures", "benchmarks.svg"))), new(any)); err != nil {
		t.Errorf("the chart is not valid XML: %v", err)
	}
}

func TestOnlyHealthyMailIsTimedDuringBacklog(t *testing.T) {
	mailboxes, err := newSink()
	if err != nil {
		t.Fatal(err)
	}
	defer mailboxes.close()
	session, err := Dial(t.Context(), mailboxes.l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()
	for _, isUntimed := range []bool{true, false} {
		if err := session.sendTestMessage(testMessage{to: []string{Recipient}, text: []byte("\r\n"), isUntimed: isUntimed}); err != nil {
			t.Fatal(err)
		}
	}
	if all, timed := mailboxes.delivered(), mailboxes.deliveredTimed(); all != 2 || timed != 1 {
		t.Errorf("%d of %d deliveries were counted, want 1 of 2", timed, all)
	}
	if err := session.sendTestMessage(testMessage{to: []string{"reader@" + throttlingDomain}}); err == nil {
		t.Error("the newsletter is not throttled")
	}
}
