package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
)

// To measure the cost of the web console's overview page, we alternate between
// periods with the page open and closed. Compactions and the initial tracking
// records use far more CPU than the page does, so a sample only counts if the
// member's CPU usage is about the same before and after it.
const (
	overviewPeriod      = 15 * time.Second // long enough to include the parts that refresh every ten seconds
	overviewSamples     = 5
	maxOverviewAttempts = 40
	maxBaselineDrift    = 0.5 // allowed change in CPU usage across a sample, as a percentage of one core
)

// measureOverview measures how much extra CPU a member uses while the console's
// overview page is open.
func (g *Growth) measureOverview(ctx context.Context, _ *safetyNet, s *system) error {
	m := s.boundary.Members[0]
	closed := func() error { return sleep(ctx, overviewPeriod) }
	open := func() error { return watchOverview(ctx, s.boundary.Exe, m) }
	var samples []float64
	before := math.Inf(1)
	for attempt := 0; len(samples) < overviewSamples; attempt++ {
		if attempt == maxOverviewAttempts {
			return errors.New("measure console overview: too much background activity on the member")
		}
		during, errOpen := measureCPU(m, open)
		after, errClosed := measureCPU(m, closed)
		if err := cmp.Or(errOpen, errClosed); err != nil {
			return fmt.Errorf("measure console overview: %w", err)
		}
		if math.Abs(after-before) <= maxBaselineDrift {
			samples = append(samples, during-(before+after)/2)
		}
		before = after
	}
	g.record("overhead of an open console overview", "% of one core", false, median(samples))
	return nil
}

// measureCPU returns m's CPU usage while f runs, as a percentage of one core.
func measureCPU(m *loopback.Member, f func() error) (float64, error) {
	pids := []int{m.PID()}
	began, used := time.Now(), usageOf(pids).cpu
	err := f()
	return 100 * (usageOf(pids).cpu - used).Seconds() / time.Since(began).Seconds(), err
}

// watchOverview starts a console for m and, like a browser, streams the
// overview page's updates for overviewPeriod.
func watchOverview(ctx context.Context, exe string, m *loopback.Member) error {
	ctx, cancel := context.WithTimeout(ctx, overviewPeriod)
	defer cancel()
	console := exec.CommandContext(ctx, exe, "--socket", m.Socket, "console")
	out, err := console.StdoutPipe()
	if err != nil {
		return err
	}
	if err := console.Start(); err != nil {
		return err
	}
	defer func() { cancel(); _ = console.Wait() }() // Wait fails because we killed it
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return fmt.Errorf("read console URL: %w", err)
	}
	stream, err := openStream(ctx, strings.TrimSpace(strings.TrimPrefix(line, "Console:")))
	if err != nil {
		return err
	}
	defer stream.Close()
	events, err := io.ReadAll(stream)
	if ctx.Err() == nil {
		return fmt.Errorf("event stream ended early: %v", err)
	}
	if !strings.Contains(string(events), `"region":"flow"`) {
		return fmt.Errorf("no mail flow update in event stream: %.200s", events)
	}
	return nil
}

// overviewLink extracts the overview's path from the console's login page.
var overviewLink = regexp.MustCompile(`href="([^"]+)"`)

// openStream logs in using the URL that the console printed, and returns the
// overview page's event stream.
func openStream(ctx context.Context, address string) (io.ReadCloser, error) {
	jar, _ := cookiejar.New(nil) // never fails
	get := func(address string) (*http.Response, error) {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
		if err != nil {
			return nil, err
		}
		return (&http.Client{Jar: jar}).Do(request)
	}
	entry, err := get(address)
	if err != nil {
		return nil, err
	}
	defer entry.Body.Close()
	page, err := io.ReadAll(entry.Body)
	link := overviewLink.FindSubmatch(page)
	if err != nil || link == nil {
		return nil, fmt.Errorf("log in to console: %q, %v", page, err)
	}
	path := string(link[1])
	stream, err := get("http://" + entry.Request.URL.Host + path + "live?page=" + url.QueryEscape(path))
	if err != nil {
		return nil, err
	}
	return stream.Body, nil
}
