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

// The overview is closed and open in turns. A turn counts only if the member does about the same work before and after
// it, because compactions and the first tracking records need much more time than the overview.
const (
	overviewTurn     = 15 * time.Second // includes the parts of the page that are read only every ten seconds
	overviewTurns    = 5
	overviewTurnsMax = 40
	steadyShare      = 0.5 // percent of a processor by which the work before and after a turn may differ
)

// measureOverview measures the additional processor time of a member while a console shows its overview.
func (g *Growth) measureOverview(ctx context.Context, _ *safetyNet, s *system) error {
	m := s.boundary.Members[0]
	closed := func() error { return sleep(ctx, overviewTurn) }
	open := func() error { return watchOverview(ctx, s.boundary.Exe, m) }
	var shares []float64
	before := math.Inf(1)
	for turn := 0; len(shares) < overviewTurns; turn++ {
		if turn == overviewTurnsMax {
			return errors.New("measure console overview: too much background activity on the member")
		}
		during, errOpen := measureShare(m, open)
		after, errClosed := measureShare(m, closed)
		if err := cmp.Or(errOpen, errClosed); err != nil {
			return fmt.Errorf("measure console overview: %w", err)
		}
		if math.Abs(after-before) <= steadyShare {
			shares = append(shares, during-(before+after)/2)
		}
		before = after
	}
	g.note("overhead of an open console overview", "% of one core", false, median(shares))
	return nil
}

// measureShare returns the percentage of a processor that a member uses while f runs.
func measureShare(m *loopback.Member, f func() error) (float64, error) {
	pids := []int{m.PID()}
	began, used := time.Now(), usageOf(pids).cpu
	err := f()
	return 100 * (usageOf(pids).cpu - used).Seconds() / time.Since(began).Seconds(), err
}

// watchOverview runs a console for a member, and reads the updates of the overview for overviewTurn, as a browser does.
func watchOverview(ctx context.Context, exe string, m *loopback.Member) error {
	ctx, cancel := context.WithTimeout(ctx, overviewTurn)
	defer cancel()
	console := exec.CommandContext(ctx, exe, "--socket", m.Socket, "console")
	out, err := console.StdoutPipe()
	if err != nil {
		return err
	}
	if err := console.Start(); err != nil {
		return err
	}
	defer func() { cancel(); _ = console.Wait() }() // it was killed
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

// overviewLink finds the path of the overview in the page that lets a browser in.
var overviewLink = regexp.MustCompile(`href="([^"]+)"`)

// openStream enters a console at the address that it has printed, and returns the event stream of the overview.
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
