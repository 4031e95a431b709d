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
	r.conditions = fmt.Sprintf("Commit `%s` (%s) and Postfix %s, on %s, %s",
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
		return "", fmt.Errorf("find the commit: %w", err)
	}
	return string(bytes.TrimSpace(out)), nil
}

// measureAll fills r with results.
func (p Plan) measureAll(ctx context.Context, r *report) (err error) {
	if r.lives, err = p.Compare(ctx, []Key{RSA}, scenarios...); err != nil {
		return err
	}
	p256 := realMail
	p256.Title = "real mail, with a P-256 certificate"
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
		return fmt.Errorf("%s has no line that matches %s", readmeFile, readmeFigures)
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

const summaryText = "With three members and the load generator on %d processors, the queue alone " +
	"[delivers](docs/development/benchmarks.md) **%.0f messages per second** (STARTTLS, 75 KB on average, %.1f times the rate of Postfix " +
	"with one disk), hands a single message to the mailbox server in **%.0f ms**, " +
	"and accepts mail again **%.1f s** after its leader was killed."

// bars returns all comparisons with Postfix.
func (r report) bars() []bar {
	var bars []bar
	for _, systems := range r.lives {
		postfix, mailraft := systems[0], systems[1]
		b := bar{title: "delivered: " + mailraft.Scenario.Title, speed: mailraft.ratio(postfix)}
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
			title := fmt.Sprintf("only accepted: %s, %s%s", sizeText(cell.Size), sessions, suffix)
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
	fmt.Fprintf(&w, "\nWith %s added to each sync of both systems:\n\n", slowSyncTime)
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

This page shows how fast mailraft brings mail into mailboxes, compared with Postfix, and what a member needs. ´make bench´
writes all of it in one run. It needs root, and does not affect the Postfix of the host.

![The speed of mailraft relative to Postfix, as in the tables below](../pictures/benchmarks.svg)

%s. Three members, or one Postfix, share the processors and one disk with the load generator. Both systems have their default
settings, except that Postfix runs without ´in_flow_delay´, and with ´tls_preempt_cipherlist´. They take turns in %d rounds.
The tables show medians, and a ratio is the median of the ratios of the rounds. Ratios differ much between machines, so
repeat the run on yours.
`
	busyText      = "\n**The machine was busy with other work, so these ratios are not reliable. Repeat the run on an idle machine.**\n"
	deliveredText = `
## From the sender to the mailbox

The clock runs until an LMTP server, which discards the mail, has the last message. Real mail has a new connection for each
message, a certificate with RSA 2048, different senders and subjects, and log-normal sizes. The first two loads have 50
sessions. Processor time and written bytes are those of all three members, and include the tracking record and the expiry
from the Safety Net.

The processors limit the first two loads. With real mail, the largest cost is the RSA signature of the handshake, which
Go computes more slowly than OpenSSL. A P-256 certificate beside the RSA one avoids it. With small mail, no part
dominates: each member applies each change to its state, and writes a tracking record.
´mailraft-lab bench life --profiles DIR´ records profiles.

`
	acceptedText = `
## Accepting only

Here the queues are suspended, as during an outage of the mailbox server, and the connections stay open without TLS. With one
session mailraft must wait for two syncs in a row, first of the content and then of the Raft log. Postfix waits for one.
"written/content" is for each member.

`
)

// busyMost is more processor time than the kernel needs for the disk.
const busyMost = 0.5
