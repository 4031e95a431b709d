package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/textproto"
	"net/url"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/internal/await"
)

// The commands in this file stand in for sleep and curl in the container image,
// which has no other programs. The Helm chart uses both.

func pauseCommand() *cli.Command {
	return hide(newCommand("pause",
		"do nothing until interrupted\n"+
			"Keeps a container running without its member, so that you can run commands such as \"boundary recover\" in it.",
		sessionAction(noArguments, func(s *session) error {
			s.println("paused for maintenance; the member is not running")
			<-s.ctx.Done()
			return nil
		})))
}

func probeCommand() *cli.Command {
	return hide(newCommand("probe URL…",
		"check that HTTP and SMTP ports are ready\n"+
			"Fails unless each http:// URL returns 200, and each smtp://HOST:PORT greets with 220.\n"+
			"Waits for up to three minutes in all while responses have a Retry-After header, "+
			"and for 75 seconds while an HTTP server can't be reached.\n"+
			example("mailraft probe http://127.0.0.1:8125/readyz smtp://127.0.0.1:25"),
		sessionAction(someArguments, probeAll)))
}

const (
	probeTimeout = 10 * time.Second
	// maxProbeWait is enough for Kubernetes to update a mounted ConfigMap, and less
	// than the five minutes for which "helm test" waits.
	maxProbeWait = 3 * time.Minute
	// maxUnreachableWait outlasts the old address of a pod that has just been
	// replaced. Both CoreDNS and a node's cache may keep it for 30 seconds.
	maxUnreachableWait = 75 * time.Second
)

// probeAll implements "probe". It continues after a failure, to report them all.
func probeAll(s *session) error {
	var errs []error
	began := time.Now()
	for _, address := range s.Args().Slice() {
		u, err := url.Parse(address)
		switch {
		case err == nil && u.Scheme == "http":
			err = probeHTTP(s.ctx, &http.Client{Timeout: probeTimeout}, address, began)
		case err == nil && u.Scheme == "smtp":
			err = probeSMTP(s.ctx, u.Host)
		default:
			return usageError("%s: expected an http:// or smtp:// URL", address)
		}

		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", address, err))
		} else {
			s.println(address + ": ok")
		}
	}
	return errors.Join(errs...)
}

// probeHTTP requests address, and repeats that if the server can't be reached or
// asks it to. The time limits count from began.
func probeHTTP(ctx context.Context, client *http.Client, address string, began time.Time) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}

	for {
		resp, err := client.Do(req)
		if err != nil {
			if time.Since(began) < maxUnreachableWait && await.Sleep(ctx, time.Second) {
				continue
			}
			return err
		}
		reason, _ := io.ReadAll(io.LimitReader(resp.Body, 4096)) // the status alone will do
		resp.Body.Close()

		if resp.StatusCode == http.StatusOK {
			return nil
		}
		mayRetry := resp.Header.Get("Retry-After") != "" && time.Since(began) < maxProbeWait
		if !mayRetry || !await.Sleep(ctx, time.Second) {
			return fmt.Errorf("%s: %s", resp.Status, strings.TrimSpace(string(reason)))
		}
	}
}

func probeSMTP(ctx context.Context, hostPort string) error {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", hostPort)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return err
	}

	text := textproto.NewConn(conn)
	if _, _, err := text.ReadResponse(220); err != nil {
		return err
	}
	return text.PrintfLine("QUIT")
}
