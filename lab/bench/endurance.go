package bench

// A leak is invisible in a test of a minute, and stops a server after a month. This file runs a boundary for a long time
// with hold times of minutes, so that mail expires as fast as it arrives, and samples what each member uses.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// Endurance is a long run with real mail. The first member never restarts, so that its leaks show.
type Endurance struct {
	Exe  string // path of a binary with build.QuickErasure
	Dir  string
	Time time.Duration
	Rate int // messages a second
	Out  io.Writer
}

// The events of a run are spread over its time. In an hour, there is a failover every ten minutes and a restart every five.
const (
	failoversInRun = 6
	failoverGapMin = 3 * time.Minute // a short run has fewer failovers, because mailraft pauses after frequent ones
	restartsInRun  = 12
	sampleEvery    = 5 * time.Second
	catchUpTime    = 3 * time.Minute // at the end, for the last deliveries
)

// enduranceParams shorten days to minutes.
var enduranceParams = map[string]string{
	"safety-net-hold-time":       "3m",
	"message-expiration-timeout": "3m",
	"tracking-hold-time":         "3m",
	"request-retention":          "1h",
	"failover-after":             "5s",
	"replication-slack":          "30s",
}

// chronicle is everything that a run has observed. It is kept in a file, so that the chart can be drawn again.
type chronicle struct {
	Machine   string
	Time      time.Duration
	Rate      int
	Failovers []time.Duration // since the beginning
	Restarts  int
	Audit     audit
	Samples   []sample
}

// sample is what one member uses at one time.
type sample struct {
	At     time.Duration // since the beginning
	Member int           // from 0
	Values map[string]float64
}

const chronicleFile = "bin/endurance.json"

// Run sends the mail, audits the mailboxes, and writes chronicleFile below root, also if the run has failed.
func (e Endurance) Run(ctx context.Context, root string) error {
	pair, err := newMailboxPair()
	if err != nil {
		return err
	}
	defer pair.close()
	b, err := e.startBoundary(ctx, pair)
	if err != nil {
		return err
	}
	defer b.Stop()
	fmt.Fprintf(e.Out, "the members run in %s\n", e.Dir)

	c := &chronicle{Machine: machine(e.Dir), Time: e.Time, Rate: e.Rate}
	var targets []string
	for _, m := range b.Members {
		targets = append(targets, m.SMTP)
	}
	stopSending := sendSteadily(ctx, targets, e.Rate, pair)
	err = e.disturbAndSample(ctx, b, pair, c)
	stopSending()
	c.Audit = pair.awaitMail(ctx, catchUpTime)
	if err == nil && c.Audit.Lost > 0 {
		err = fmt.Errorf("%d of %d accepted messages are not in their mailboxes", c.Audit.Lost, c.Audit.Accepted)
	}
	text, encodeErr := json.Marshal(c)
	return errors.Join(err, encodeErr, writeBelow(root, chronicleFile, text))
}

// startBoundary starts three members that offer STARTTLS, and deliver to a pair of mailbox servers.
func (e Endurance) startBoundary(ctx context.Context, pair *mailboxPair) (*loopback.Boundary, error) {
	if err := writeCertificates(e.Dir, []Key{P256}); err != nil {
		return nil, err
	}
	o := loopback.Options{Exe: e.Exe, Dir: e.Dir, Params: enduranceParams, Wait: 5 * time.Minute, Pprof: true} // to find a leak
	s, err := startDeliveringBoundary(ctx, o, pair.servers[0], Trouble{})
	if err != nil {
		return nil, err
	}
	for _, command := range [][]string{
		{"database", "copy", "set", "--replication", "live", "DB1", "a"},
		{"database", "copy", "add", "--replication", "live", "DB1", "b=" + pair.servers[1].addr()},
	} {
		if _, err := s.boundary.CLI(ctx, command...); err != nil {
			s.stop()
			return nil, err
		}
	}
	return s.boundary, nil
}

// disturbAndSample restarts members, lets mailbox servers fail, and takes samples, until the time is over.
func (e Endurance) disturbAndSample(ctx context.Context, b *loopback.Boundary, pair *mailboxPair, c *chronicle) error {
	failovers := min(1+int(e.Time/failoverGapMin), failoversInRun)
	began := time.Now()
	// isDue reports whether the middle of the next of so many equal parts of the run has passed.
	isDue := func(done, parts int) bool {
		return time.Since(began) > e.Time*time.Duration(2*done+1)/time.Duration(2*parts)
	}
	for time.Since(began) < e.Time {
		for i, m := range b.Members {
			if !m.Running() {
				return fmt.Errorf("%s has stopped by itself: %s", m.Name, m.LastLogLine())
			}
			if values, err := sampleMember(ctx, m); err == nil { // a member that is starting does not answer
				c.Samples = append(c.Samples, sample{At: time.Since(began), Member: i, Values: values})
			}
		}
		hasFailedOver := pair.repairServer()
		if hasFailedOver && isDue(len(c.Failovers), failovers) {
			lost := pair.failActiveServer()
			c.Failovers = append(c.Failovers, time.Since(began))
			fmt.Fprintf(e.Out, "%6.0fs  the mailbox server fails, and its replica lacks %d messages\n", time.Since(began).Seconds(), lost)
		}
		if isDue(c.Restarts, restartsInRun) {
			m := b.Members[1+c.Restarts%2]
			isCrash := c.Restarts%4 >= 2
			fmt.Fprintf(e.Out, "%6.0fs  %s restarts, killed: %t\n", time.Since(began).Seconds(), m.Name, isCrash)
			if isCrash {
				_ = m.Signal(syscall.SIGKILL) // fails only if the member has stopped already
			}
			m.Stop()
			if err := m.Start(); err != nil {
				return err
			}
			c.Restarts++
		}
		if err := sleep(ctx, sampleEvery); err != nil {
			return err
		}
	}
	return nil
}

// sampleMember returns the values of all resources, by their source.
func sampleMember(ctx context.Context, m *loopback.Member) (map[string]float64, error) {
	metrics, err := fetchMetrics(ctx, m.HTTP)
	if err != nil {
		return nil, err
	}
	values := map[string]float64{}
	for _, r := range resources {
		if r.isStore {
			values[r.source] = float64(dirSize(filepath.Join(m.Dir, r.source)))
			continue
		}
		_, rest, _ := strings.Cut(metrics, "\n"+r.source+" ")
		number, _, _ := strings.Cut(rest, "\n")
		if values[r.source], err = strconv.ParseFloat(number, 64); err != nil {
			return nil, fmt.Errorf("read the metric %s: %w", r.source, err)
		}
	}
	return values, nil
}

func fetchMetrics(ctx context.Context, addr string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, sampleEvery)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return string(text), err
}

// writeBelow writes a file below root, and creates its directory.
func writeBelow(root, name string, text []byte) error {
	path := filepath.Join(root, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o644)
}
