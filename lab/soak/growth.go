package soak

// This file looks for leaks. Memory and disk usage rise for an hour or more as
// caches and files fill up, so their slope says little. Instead, each resource
// may grow by a fixed allowance, derived from what bounds it. The allowances
// don't depend on the duration, so a longer run finds smaller leaks.

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

const mebibyte = 1 << 20

// resources lists what we measure, and how far it may grow after the first round.
var resources = [...]struct {
	name      string
	allowance float64
	measure   func(*loopback.Member) (float64, error)
}{
	// Outside of Pebble, an idle member should retain next to nothing per
	// message. The allowance covers buffers and the profile's sampling error. It
	// amounts to 500 bytes per message after an hour, and 20 after a day.
	{name: "heap MiB", allowance: 16, measure: heapOutsidePebble},
	// Pebble has 48 MiB of block caches and up to 64 MiB of memtables. With the
	// heap above, that's 128 MiB. The garbage collector doubles it, and takes
	// its time to return memory.
	{name: "memory MiB", allowance: 320, measure: anonymousMemory},
	// A leader runs more than a follower, and idle connections linger.
	{name: "goroutines", allowance: 60, measure: goroutines},
	{name: "files", allowance: 40, measure: openFiles},
	// Five minutes of mail span at most two segments of 64 MiB. A third may be
	// waiting for the sweep, and a fourth holds the mail that's kept for another
	// 20 minutes because its shadow server was down.
	{name: "content MiB", allowance: 256, measure: sizeOf("content")},
	// An hour of submission results takes under 10 MiB. The rest is for Pebble's
	// write-ahead logs and for rows that it hasn't compacted yet.
	{name: "state MiB", allowance: 128, measure: sizeOf("state")},
	// The log is trimmed to 64 MiB, but its file has free pages and grows in steps.
	{name: "raft MiB", allowance: 256, measure: sizeOf("raft")},
	// Records are deleted a day at a time, so we keep up to 25 hours of them, or
	// 290 MiB. A compaction needs room for a copy. If they were never deleted,
	// they'd exceed the allowance after about 56 hours.
	{name: "tracking MiB", allowance: 640, measure: sizeOf("tracking")},
}

// maxExcesses is how many consecutive samples may exceed a limit. A leak stays
// above it, unlike a compaction or a snapshot.
const maxExcesses = 2

// A sample has a value for each of the resources.
type sample [len(resources)]float64

// growth tracks a member's resources from round to round.
type growth struct {
	first, peak, last sample
	excesses          [len(resources)]int
}

// measure takes a sample of m, and fails if a resource has outgrown its allowance.
func (g *growth) measure(m *loopback.Member) (err error) {
	var s sample
	for i, r := range resources {
		if s[i], err = r.measure(m); err != nil {
			return fmt.Errorf("measure %s of %s: %w", r.name, m.Name, err)
		}
	}
	return g.add(s)
}

func (g *growth) add(s sample) (err error) {
	if g.first == (sample{}) {
		g.first = s
	}
	g.last = s

	for i, r := range resources {
		g.peak[i] = max(g.peak[i], s[i])
		if s[i] <= g.first[i]+r.allowance {
			g.excesses[i] = 0
			continue
		}
		if g.excesses[i]++; g.excesses[i] > maxExcesses {
			err = errors.Join(err, fmt.Errorf("possible leak: %s grew from %.0f to %.0f", r.name, g.first[i], s[i]))
		}
	}
	return err
}

// isOverLimit reports whether the last sample exceeded any limit.
func (g *growth) isOverLimit() bool { return g.excesses != [len(resources)]int{} }

// String describes the last sample.
func (g *growth) String() string {
	var values []string
	for i, r := range resources {
		name, unit, _ := strings.Cut(r.name, " ")
		values = append(values, fmt.Sprintf("%s %.0f%s", name, g.last[i], unit))
	}
	return strings.Join(values, ", ")
}

func (g *growth) report(out io.Writer) {
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "RESOURCE\tFIRST\tPEAK\tLAST\tLIMIT")
	for i, r := range resources {
		fmt.Fprintf(w, "%s\t%.0f\t%.0f\t%.0f\t%.0f\n", r.name, g.first[i], g.peak[i], g.last[i], g.first[i]+r.allowance)
	}
	w.Flush()
}

// heapOutsidePebble also saves the profile, which shows where a leak is.
func heapOutsidePebble(m *loopback.Member) (float64, error) {
	profile, err := fetch(m, "/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		return 0, err
	}
	if err := os.WriteFile(filepath.Join(m.Dir, "heap.txt"), []byte(profile), 0o600); err != nil {
		return 0, err
	}
	return sumHeap(profile)
}

// sumHeap returns the MiB in use according to a heap profile in text format,
// without what Pebble allocated.
func sumHeap(profile string) (total float64, err error) {
	const samplingRate = 512 << 10 // the default runtime.MemProfileRate
	_, records, _ := strings.Cut(profile, "\n")
	for record := range strings.SplitSeq(records, "\n\n") {
		var objects, bytes float64
		_, err := fmt.Sscanf(strings.Replace(record, ":", "", 1), "%f %f", &objects, &bytes)
		if err == nil && objects > 0 && !strings.Contains(record, "cockroachdb/pebble") {
			total += bytes / (1 - math.Exp(-bytes/objects/samplingRate)) // the chance that such an object is sampled
		}
	}
	if total == 0 {
		return 0, errors.New("the heap profile has no samples")
	}
	return total / mebibyte, nil
}

// anonymousMemory leaves out the Raft log, which is mapped into memory.
func anonymousMemory(m *loopback.Member) (kib float64, err error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.PID()))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	_, err = fmt.Sscan(rest, &kib)
	return kib / 1024, err
}

func goroutines(m *loopback.Member) (n float64, err error) {
	metrics, err := fetch(m, "/metrics")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(metrics, "\ngo_goroutines ")
	_, err = fmt.Sscan(rest, &n)
	return n, err
}

// openFiles leaves out Pebble's tables, which it caches up to a limit of its own.
func openFiles(m *loopback.Member) (n float64, err error) {
	dir := fmt.Sprintf("/proc/%d/fd/", m.PID())
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if target, err := os.Readlink(dir + e.Name()); err == nil && !strings.HasSuffix(target, ".sst") {
			n++
		}
	}
	return n, err
}

// sizeOf measures a part of the data directory.
func sizeOf(name string) func(*loopback.Member) (float64, error) {
	return func(m *loopback.Member) (size float64, err error) {
		err = filepath.WalkDir(filepath.Join(dataDir(m), name), func(_ string, e fs.DirEntry, err error) error {
			if e == nil {
				return err // the directory itself is missing
			}
			if info, err := e.Info(); err == nil { // files come and go
				size += float64(info.Size()) / mebibyte
			}
			return nil
		})
		return size, err
	}
}

func fetch(m *loopback.Member, path string) (string, error) {
	client := http.Client{Timeout: time.Minute}
	resp, err := client.Get("http://" + m.HTTP + path)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return string(text), err
}
