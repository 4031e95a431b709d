package bench

// Numbers that are copied into the documentation manually go stale, so a single
// run generates the whole benchmark page, its chart and the README's summary.
// Nothing is written if any benchmark fails.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"mailraft/lab/internal/postfix"
)

// report holds the results of "make bench". Postfix always comes before
// mailraft in each list of systems.
type report struct {
	conditions string
	rounds     int
	delivered  [][]ScenarioResults // one per entry in scenarios, then realMail with P-256 and with both certificates
	congested  []ScenarioResults
	relayed    [][]ScenarioResults // one per entry in relayScenarios
	accepted   []Row
	slowSyncs  []Row
	figures    Figures
}

// slowSyncDelay is added to each sync to simulate a disk without a
// power-protected write cache.
const slowSyncDelay = 2 * time.Millisecond

// Report runs the benchmarks against Postfix, and updates
// docs/development/benchmarks.md, its chart and the summary in README.md. root
// is the repository root.
func (p Plan) Report(ctx context.Context, root string) error {
	r, err := p.newReport(root)
	if err != nil {
		return err
	}
	if err := p.measureAll(ctx, &r); err != nil {
		return err
	}
	p.Out.Write(r.page())
	return r.save(root)
}

// newReport returns a report that has its conditions, but no results yet.
func (p Plan) newReport(root string) (report, error) {
	commit, err := currentCommit(root)
	if err != nil {
		return report{}, err
	}
	conditions := fmt.Sprintf("Measured with mailraft commit `%s` (%s) and Postfix %s on %s (%s)",
		commit, runtime.Version(), postfix.Version(), describeMachine(p.Dir), time.Now().UTC().Format(time.DateOnly))
	return report{conditions: conditions, rounds: p.Rounds}, nil
}

// currentCommit returns the short name of the commit checked out in dir, with a
// "-dirty" suffix if there are uncommitted changes.
func currentCommit(dir string) (string, error) {
	out, err := exec.Command("git", "-C", dir, "describe", "--always", "--dirty", "--abbrev=8").Output()
	if err != nil {
		return "", fmt.Errorf("determine current commit: %w", err)
	}
	return string(bytes.TrimSpace(out)), nil
}

// measureAll runs the benchmarks and stores the results in r.
func (p Plan) measureAll(ctx context.Context, r *report) (err error) {
	if r.relayed, err = p.Compare(ctx, []Key{RSA}, relayScenarios...); err != nil {
		return err
	}
	if r.delivered, err = p.Compare(ctx, []Key{RSA}, scenarios...); err != nil {
		return err
	}
	p256 := realMail
	p256.Title = "Realistic mail, P-256 certificate"
	more, err := p.Compare(ctx, []Key{P256}, p256)
	if err != nil {
		return err
	}
	normal, congested, err := p.CompareCongestion(ctx)
	if err != nil {
		return err
	}
	r.delivered, r.congested = append(r.delivered, more[0], normal), congested

	accept := p
	accept.Cells = []Cell{{Size: 10 << 10, Sessions: 50}, {Size: 75 << 10, Sessions: 50}, {Size: 10 << 10, Sessions: 1}}
	accept.after = r.figures.measureRestarts
	var errs []error
	if r.accepted, errs = accept.Run(ctx); errs != nil {
		return errors.Join(errs...)
	}
	slow := p
	slow.Dir = filepath.Join(p.Dir, "slow")
	slow.SyncTime = slowSyncDelay
	slow.Cells = []Cell{{Size: 10 << 10, Sessions: 1}}
	if r.slowSyncs, errs = slow.Run(ctx); errs != nil {
		return errors.Join(errs...)
	}
	return p.measureFailover(ctx, &r.figures)
}

// readmeFigures matches the generated summary in the README, including its
// marker comment.
var readmeFigures = regexp.MustCompile(`(?m)^<!-- "make bench" writes the next line\. -->\n.*\n`)

// pageFile is the benchmark page's path in the repository.
const pageFile = "docs/development/benchmarks.md"

// save writes the benchmark page and chart, and updates the README.
func (r report) save(root string) error {
	readmeFile := filepath.Join(root, "README.md")
	readme, err := os.ReadFile(readmeFile)
	if err != nil {
		return err
	}
	if !readmeFigures.Match(readme) {
		return fmt.Errorf("%s has no line matching %s", readmeFile, readmeFigures)
	}
	readme = readmeFigures.ReplaceAllLiteral(readme, []byte("<!-- \"make bench\" writes the next line. -->\n"+r.summary()+"\n"))
	var chart bytes.Buffer
	drawChart(&chart, r.bars())
	return errors.Join(
		os.WriteFile(filepath.Join(root, pageFile), r.page(), 0o644),
		os.WriteFile(filepath.Join(root, "docs", "pictures", "benchmarks.svg"), chart.Bytes(), 0o644),
		os.WriteFile(readmeFile, readme, 0o644))
}

// resultsFor returns both systems' results for s.
func (r report) resultsFor(s Scenario) (postfix, mailraft ScenarioResults) {
	systems := r.delivered[slices.Index(scenarios, s)]
	return systems[0], systems[1]
}

// bars returns a chart bar for each comparison with Postfix.
func (r report) bars() []bar {
	var bars []bar
	for _, systems := range r.delivered {
		postfix, mailraft := systems[0], systems[1]
		b := bar{title: "Delivery: " + mailraft.Scenario.Title, speed: mailraft.ratio(postfix)}
		if mailraft.Scenario.Pause > 0 {
			b.speed = 1 / b.speed // convert a latency ratio to a speed ratio
		}
		bars = append(bars, b)
	}
	addRows := func(rows []Row, suffix string) {
		for pair := range slices.Chunk(rows, 2) {
			cell := pair[0].Cell
			sessions := fmt.Sprintf("%d sessions", cell.Sessions)
			if cell.Sessions == 1 {
				sessions = "one session"
			}
			title := fmt.Sprintf("Accept only: %s, %s%s", sizeText(cell.Size), sessions, suffix)
			bars = append(bars, bar{title: title, speed: Ratio(pair[1], pair[0])})
		}
	}
	addRows(r.accepted, "")
	addRows(r.slowSyncs, ", slow disk")
	return bars
}

// page returns the contents of docs/development/benchmarks.md.
func (r report) page() []byte {
	var w bytes.Buffer
	fmt.Fprintf(&w, headText, r.conditions, r.rounds)
	w.WriteString(busyWarning(r.delivered))
	w.WriteString(deliveredText)
	ScenarioTable(&w, r.delivered)
	backlog := congestedMail.Backlog
	fmt.Fprintf(&w, congestionText, backlog.DeadDomains, backlog.Newsletter, backlog.SlowMail, slowMailboxDelay, backlog.ListMail)
	CongestionTable(&w, r.delivered[len(r.delivered)-1], r.congested)
	w.WriteString(acceptedText)
	Table(&w, r.accepted)
	fmt.Fprintf(&w, "\nTo simulate a slower disk, the next test adds %s to every disk sync on both systems:\n\n", slowSyncDelay)
	Table(&w, r.slowSyncs)
	w.WriteString(r.relaySection())

	_, busy := r.resultsFor(realMail)
	r.figures.BusyMemory = int64(busy.median(func(run ScenarioRun) float64 { return float64(run.Memory) }))
	r.figures.Stored = busy.median(func(run ScenarioRun) float64 { return run.Stored })
	r.figures.write(&w)
	return []byte(strings.ReplaceAll(w.String(), "´", "`"))
}

// busyWarning returns busyText if other programs disturbed mailraft's runs, and
// "" otherwise.
func busyWarning(results [][]ScenarioResults) string {
	var otherCPU []float64
	for _, systems := range results {
		mailraft := systems[len(systems)-1]
		otherCPU = append(otherCPU, mailraft.median(func(run ScenarioRun) float64 { return run.OtherCPU }))
	}
	if median(otherCPU) > maxOtherCPU {
		return busyText
	}
	return ""
}

// Text for the benchmark page. Raw strings can't contain backticks, so we write
// ´ and substitute them in report.page.
const (
	headText = `# Benchmarks

Use this page to compare mailraft's throughput and latency with Postfix's, and to estimate the resources you'll need. Most of ` +
		`the benchmarks measure the queue on its own, in a standalone cluster of three mailraft processes (members). In a ` +
		`pair behind Postfix, the bottleneck is [mailbox replication](#mailbox-replication-cost). If your ` +
		`applications send through mailraft, see [Relaying](#relaying).

![Speed of mailraft relative to Postfix for mail from the internet](../pictures/benchmarks.svg)

Relative performance varies widely between machines, so run ´make bench´ on your own hardware. It regenerates this entire ` +
		`page. It requires root, but doesn't affect the host's own Postfix instance.

## Benchmark setup

%s.

The system under test, either three members or one Postfix instance, shares the CPUs and a single disk with the load ` +
		`generator. Both use their default settings, except that per-client limits are lifted. Postfix also has 120 processes, no ` +
		`size limits or DNS lookups, ´in_flow_delay´ disabled and ´tls_preempt_cipherlist´ enabled.

The two systems run alternately for %d rounds, and the tables show the medians. Unless noted otherwise, a ratio is mailraft's ` +
		`result divided by Postfix's. It is the median of the per-round ratios, so it can differ from the ratio of the medians.
`
	busyText      = "\n**These ratios are unreliable because the machine was busy with other work. Rerun on an idle machine.**\n"
	deliveredText = `
## End-to-end delivery

Each run is timed until the last message reaches an LMTP server, which discards it. The *realistic mail* workload opens a new ` +
		`connection for every message, varies the senders and subjects, and uses log-normally distributed message sizes. The server ` +
		`has a 2048-bit RSA certificate unless noted otherwise.

The first two workloads use 50 concurrent sessions and are CPU-bound. With realistic mail, the largest cost is the RSA ` +
		`signature in the TLS handshake, which is slower in Go than in OpenSSL. You can avoid it by installing a P-256 certificate ` +
		`alongside the RSA one. With 10 KB messages, there is no single hot spot: every member applies each state change and writes a ` +
		`tracking record. To collect CPU profiles, run ´mailraft-lab bench life --profiles DIR´.

CPU time and write amplification (bytes written per byte of mail) are totals for all three members. They include writing the ` +
		`tracking record and expiring the message from the [Safety Net](../queue/safety-net.md), where delivered mail is ` +
		`retained. For latency, a ratio above 1 means that mailraft is slower.

`
	acceptedText = `
## Accepting mail without delivery

In this test, the queues are suspended, so mail accumulates as it would during a mailbox server outage. Clients reuse their ` +
		`connections and don't use TLS. Write amplification is shown per member.

With a single session, mailraft has to wait for two consecutive disk syncs per message, one for the message content and one ` +
		`for the Raft log. Postfix needs only one.

`
)

// maxOtherCPU is the background load, in cores, above which the page warns that
// the results are unreliable. It leaves room for the kernel's own disk I/O.
const maxOtherCPU = 0.5
