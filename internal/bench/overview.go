package bench

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"mailraft/internal/loopback"
)

// The overview is closed and open in turns, so that other work of the member affects both results.
const (
	overviewTurn  = 20 * time.Second // includes the parts of the page that are read only every ten seconds
	overviewTurns = 3
)

// measureOverview measures the additional processor time of a member while a console shows its overview.
func (g *Growth) measureOverview(ctx context.Context, _ *safetyNet, s *system) error {
	if err := g.awaitIdle(ctx, s); err != nil {
		return err
	}
	m := s.boundary.Members[0]
	used := func() time.Duration { return usageOf([]int{m.PID()}).cpu }
	var shares []float64
	for range overviewTurns {
		began := used()
		if err := sleep(ctx, overviewTurn); err != nil {
			return err
		}
		opened := used()
		if err := watchOverview(ctx, s.boundary.Exe, m); err != nil {
			return fmt.Errorf("watch the overview: %w", err)
		}
		closed, open := opened-began, used()-opened
		shares = append(shares, 100*(open-closed).Seconds()/overviewTurn.Seconds())
	}
	g.note("open overview of the console while a backlog waits", "% of a processor", false, median(shares))
	return nil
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
		return fmt.Errorf("read the address of the console: %w", err)
	}
	stream, err := openStream(ctx, strings.TrimSpace(strings.TrimPrefix(line, "Console:")))
	if err != nil {
		return err
	}
	defer stream.Close()
	events, err := io.ReadAll(stream)
	if ctx.Err() == nil {
		return fmt.Errorf("the updates have ended early: %v", err)
	}
	if !strings.Contains(string(events), `"region":"flow"`) {
		return fmt.Errorf("the updates have no mail flow: %.200s", events)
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
		return nil, fmt.Errorf("enter the console: %q, %v", page, err)
	}
	path := string(link[1])
	stream, err := get("http://" + entry.Request.URL.Host + path + "live?page=" + url.QueryEscape(path))
	if err != nil {
		return nil, err
	}
	return stream.Body, nil
}
