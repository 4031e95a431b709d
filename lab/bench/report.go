package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"mailraft/lab/postfix"
)

// gaps lists the benchmarks that failed, with their errors.
type gaps []error

func (g *gaps) add(name string, errs ...error) {
	for _, err := range errs {
		if err != nil {
			*g = append(*g, fmt.Errorf("%s: %w", name, err))
		}
	}
}

// errNothing is returned if there are no results. The old document is then kept.
var errNothing = errors.New("nothing was measured")

// Report runs all benchmarks and writes the document. If some fail, the document lists them,
// and Report returns their errors.
func (p Plan) Report(ctx context.Context, version, file string) error {
	if _, err := handwritten(file); err != nil {
		return err // check this before the benchmarks, which take a quarter of an hour
	}
	began := time.Now()
	var f Figures
	p.after = func(ctx context.Context, s *system, rows []Row) error {
		n := 0
		for _, r := range rows {
			for _, run := range r.Runs {
				if r.System == s.name {
					n += run.Messages
				}
			}
		}
		if err := p.restart(ctx, s, n, &f); err != nil {
			return fmt.Errorf("restart a member: %w", err)
		}
		return nil
	}
	var missing gaps
	rows, errs := p.Run(ctx)
	missing.add("comparison", errs...)
	missing.add("idle sessions and failover", p.measureFailover(ctx, &f))
	more, gone := p.extras(ctx)
	missing = append(missing, gone...)
	if !hasResults(rows) {
		return errors.Join(append(missing, errNothing)...)
	}
	Table(p.Out, rows)
	host := fmt.Sprintf("%s; mailraft %s (%s), Postfix %s; %s",
		machine(p.Dir), version, runtime.Version(), cmp.Or(postfix.Version(), "not installed"),
		began.UTC().Format(time.DateOnly))
	if err := p.save(file, host, rows, f, more, missing); err != nil {
		return errors.Join(append(missing, err)...)
	}
	fmt.Fprintf(p.Out, "%s written after %s\n", file, time.Since(began).Round(time.Second))
	return errors.Join(missing...)
}

// hasResults reports whether at least one run has a result.
func hasResults(rows []Row) bool {
	return slices.ContainsFunc(rows, func(r Row) bool { return len(r.counted()) > 0 })
}

func (p Plan) save(file, host string, rows []Row, f Figures, more extras, missing gaps) error {
	notes, err := handwritten(file)
	if err != nil {
		return err
	}
	var text bytes.Buffer
	p.write(&text, host, rows, f, more, missing, notes)
	return os.WriteFile(file, text.Bytes(), 0o644)
}

// handHeading is the first heading of the part that is written by hand. Report keeps this
// part of the document.
const handHeading = "## Other benchmarks\n"

// handwritten returns the part of the document that is written by hand.
func handwritten(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the document: %w", err)
	}
	if i := bytes.Index(text, []byte("\n"+handHeading)); i >= 0 {
		return text[i+1:], nil
	}
	return nil, fmt.Errorf("%s has no heading %q, so the text that was written by hand would be lost", file, strings.TrimSpace(handHeading))
}

func (p Plan) write(w io.Writer, host string, rows []Row, f Figures, more extras, missing gaps, notes []byte) {
	fmt.Fprintf(w, head, host)
	missing.write(w)
	fmt.Fprintf(w, method, p.Rounds, p.Warm, p.Time)
	Table(w, rows)
	var foreign []float64
	for _, r := range rows {
		for _, run := range r.counted() {
			foreign = append(foreign, run.Foreign)
		}
	}
	fmt.Fprintf(w, "\nOther programs and the kernel used %.2f processors during a run (median), and at most %.2f.\n",
		median(foreign), foreign[len(foreign)-1])
	if median(foreign) > busyMost {
		io.WriteString(w, busyText)
	}
	f.write(w)
	more.write(w)
	io.WriteString(w, "\n")
	w.Write(notes)
}

// reasonMost limits the length of each error in the document.
const reasonMost = 300

func (g gaps) write(w io.Writer) {
	if len(g) == 0 {
		return
	}
	io.WriteString(w, "\n**Not everything could be measured.** Missing:\n\n")
	for _, err := range g {
		fmt.Fprintf(w, "- %.*s\n", reasonMost, strings.Join(strings.Fields(err.Error()), " "))
	}
}

const head = `# Benchmarks

This page shows how fast mailraft accepts mail, compared with Postfix. ` + "`make bench`" + ` repeats the benchmarks on your machine and
writes this page. It needs root and Debian's package postfix. The Postfix of the host is not affected.

%s.
`

const method = `
## Accepting mail

All programs run on one machine, with their data on the same disk. mailraft syncs three copies of each message and
shares the processors with the load generator. Postfix syncs one copy.

- Load: each session sends a message, waits for the reply, and sends the next one on the same connection. MAIL, RCPT and
  DATA are pipelined. The content is random. The sessions are distributed over the three members.
- Postfix: accepts and holds all mail (HOLD), with one copy and default sync settings.
- mailraft: three voters with default settings, TLS between the members, and suspended queues. It replies 250 after two
  members have synced the content and the log entry is committed and applied.
- Rounds: %d. The systems take turns, in reverse order in every other round. Each measurement starts with synced disks,
  warms up for %s and lasts %s. The table shows medians. The ratio is the median of the ratios of each round, because
  single results depend on the machine.
- written/content: bytes written for each byte of content and member (write_bytes in /proc/PID/io, without file system
  metadata). Space that mailraft fills with zeroes in advance counts twice.
- CPU: processor time of all processes of a system for each message. For mailraft this is the sum of three members.

`

// busyMost is more processor time than the kernel needs for the disk.
const (
	busyMost = 0.5
	busyText = "\n**The machine was busy with other work, so these ratios are not reliable. Repeat the benchmarks on an idle machine.**\n"
)
