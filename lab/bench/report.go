package bench

// Figures that people copy into documents by hand outlive the code that they describe. So one run writes the whole page,
// its chart, and the figures of the README. If a benchmark fails, the run writes nothing.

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

	"mailraft/lab/postfix"
)

// report has all results of "make bench". Each list of systems has Postfix first, and then mailraft.
type report struct {
	conditions string
	rounds     int
	lives      [][]Lives // in the order of scenarios, and then real mail with P-256 and with both certificates
	badDay     []Lives
	accepted   []Row
	slowSyncs  []Row
	figures    Figures
}

// slowSyncTime is the delay that resembles a disk without a protected write cache.
const slowSyncTime = 2 * time.Millisecond

// Report runs all benchmarks, and writes docs/development/benchmarks.md, its chart and the figures of README.md below root.
func (p Plan) Report(ctx context.Context, root string) error {
	commit, err := findCommit(root)
	if err != nil {
		return err
	}

	r := report{rounds: p.Rounds}
	r.conditions = fmt.Sprintf("Measured with mailraft commit `%s` (%s) and Postfix %s on %s (%s)",
		commit, runtime.Version(), postfix.Version(), machine(p.Dir), time.Now().UTC().Format(time.DateOnly))
	if err := p.measureAll(ctx, &r); err != nil {
		return err
	}
	p.Out.Write(r.page())
	return r.save(root)
}

// findCommit returns the short id of the commit that is checked out in a directory. It ends with "-dirty" after a change.
func findCommit(dir string) (string, error) {
	out, err := exec.Command("git", "-C", dir, "describe", "--always", "--dirty", "--abbrev=8").Output()
	if err != nil {
		return "", fmt.Errorf("determine current commit: %w", err)
	}
	return string(bytes.TrimSpace(out)), nil
}

// measureAll fills r with results.
func (p Plan) measureAll(ctx context.Context, r *report) (err error) {
	if r.lives, err = p.Compare(ctx, []Key{RSA}, scenarios...); err != nil {
		return err
	}
	p256 := realMail
	p256.Title = "Realistic mail, P-256 certificate"
	more, err := p.Compare(ctx, []Key{P256}, p256)
	if err != nil {
		return err
	}
	goodDay, badDay, err := p.CompareDays(ctx)
	if err != nil {
		return err
	}
	r.lives, r.badDay = append(r.lives, more[0], goodDay), badDay

	accept := p
	accept.Cells = []Cell{{Size: 10 << 10, Sessions: 50}, {Size: 75 << 10, Sessions: 50}, {Size: 10 << 10, Sessions: 1}}
	accept.after = r.figures.measureRestarts
	var errs []error
	if r.accepted, errs = accept.Run(ctx); errs != nil {
		return errors.Join(errs...)
	}
	slow := p
	slow.Dir = filepath.Join(p.Dir, "slow")
	slow.SyncTime = slowSyncTime
	slow.Cells = []Cell{{Size: 10 << 10, Sessions: 1}}
	if r.slowSyncs, errs = slow.Run(ctx); errs != nil {
		return errors.Join(errs...)
	}
	return p.measureFailover(ctx, &r.figures)
}

// readmeFigures matches the paragraph of the README that Report writes.
var readmeFigures = regexp.MustCompile(`(?m)^<!-- "make bench" writes the next line\. -->\n.*\n`)

// save writes the documents.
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
		os.WriteFile(filepath.Join(root, "docs/development/benchmarks.md"), r.page(), 0o644),
		os.WriteFile(filepath.Join(root, "docs", "pictures", "benchmarks.svg"), chart.Bytes(), 0o644),
		os.WriteFile(readmeFile, readme, 0o644))
}

// find returns the results of a scenario.
func (r report) find(s Scenario) (postfix, mailraft Lives) {
	systems := r.lives[slices.Index(scenarios, s)]
	return systems[0], systems[1]
}

// summary returns the three figures of the README with their conditions.
func (r report) summary() string {
	postfix, busy := r.find(realMail)
	_, idle := r.find(idleMail)
	return fmt.Sprintf(summaryText, runtime.NumCPU(), busy.median(busy.result), busy.ratio(postfix),
		idle.median(idle.result), r.figures.Accepts.Seconds())
}

const summaryText = "With three members and the load generator sharing %d CPU cores, the queue on its own " +
	"[delivers](docs/development/benchmarks.md) **%.0f messages per second** (STARTTLS, 75 KB average size, %.1f times the throughput " +
	"of single-disk Postfix). On an idle cluster, a message reaches the mailbox server in **%.0f ms**. " +
	"The cluster resumes accepting mail **%.1f s** after the leader is killed."

// bars returns all comparisons with Postfix.
func (r report) bars() []bar {
	var bars []bar
	for _, systems := range r.lives {
		postfix, mailraft := systems[0], systems[1]
		b := bar{title: "Delivery: " + mailraft.Scenario.Title, speed: mailraft.ratio(postfix)}
		if mailraft.Scenario.Pause > 0 {
			b.speed = 1 / b.speed // the ratio is one of times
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

// page returns the text of docs/development/benchmarks.md.
func (r report) page() []byte {
	var w bytes.Buffer
	fmt.Fprintf(&w, headText, r.conditions, r.rounds)
	var foreign []float64
	for _, systems := range r.lives {
		foreign = append(foreign, systems[1].median(func(run Life) float64 { return run.Foreign }))
	}
	if median(foreign) > busyMost {
		w.WriteString(busyText)
	}
	w.WriteString(deliveredText)
	LifeTable(&w, r.lives)
	trouble := badDay.Trouble
	fmt.Fprintf(&w, badDayText, trouble.DeadDomains, trouble.Newsletter, trouble.SlowMail, slowMailboxTime, trouble.ListMail)
	BadDayTable(&w, r.lives[len(r.lives)-1], r.badDay)
	w.WriteString(acceptedText)
	Table(&w, r.accepted)
	fmt.Fprintf(&w, "\nTo simulate a slower disk, the next test adds %s to every disk sync on both systems:\n\n", slowSyncTime)
	Table(&w, r.slowSyncs)

	_, busy := r.find(realMail)
	r.figures.Busy = int64(busy.median(func(run Life) float64 { return float64(run.Memory) }))
	r.figures.Stored = busy.median(func(run Life) float64 { return run.Stored })
	r.figures.write(&w)
	return []byte(strings.ReplaceAll(w.String(), "´", "`"))
}

// The texts of the page. They have ´ for the character that would end a raw string.
const (
	headText = `# Benchmarks

Use this page to compare mailraft's throughput and latency with Postfix's, and to estimate the resources you'll need. Most of ` +
		`the benchmarks measure the queue on its own, in a standalone cluster of three mailraft processes (members). In the ` +
		`recommended setup behind Postfix, the bottleneck is [mailbox replication](#mailbox-replication-cost).

![Speed of mailraft relative to Postfix, summarizing the tables below](../pictures/benchmarks.svg)

Relative performance varies widely between machines, so run ´make bench´ on your own hardware. It regenerates this entire ` +
		`page. It requires root, but doesn't affect the host's own Postfix instance.

## Benchmark setup

%s.

The system under test, either three members or one Postfix instance, shares the CPUs and a single disk with the load ` +
		`generator. Both use their default settings, except that Postfix has ´in_flow_delay´ disabled and ´tls_preempt_cipherlist´ ` +
		`enabled.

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
		`tracking record and expiring the message from the [Safety Net](../operations/safety-net.md), where delivered mail is ` +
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

// busyMost is more processor time than the kernel needs for the disk.
const busyMost = 0.5
