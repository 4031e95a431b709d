package daemon

import (
	"context"
	"net"
	"net/http"
	"slices"
	"time"

	"mailraft/internal/await"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/member/config"

	"github.com/hashicorp/go-hclog"
)

// This file gets mail moving again after a cluster outage. Left alone, Postfix
// would keep deferring mailbox deliveries for minutes, even for new mail. We
// poll the two members that Postfix delivers to, and trigger retries when one
// becomes ready.

const (
	readinessInterval = 2 * time.Second
	listingTimeout    = 5 * time.Second
	retryInterval     = 7 * time.Second
	// retryWindow is how long we keep retrying after a member becomes ready. It
	// covers delivery attempts that started during the outage and time out
	// later.
	retryWindow = time.Minute

	noneReady = -1 // returned by findReadyMember in place of an index
)

// resumePostfix makes Postfix retry deferred mailbox deliveries after each
// outage. It runs until ctx is done.
func resumePostfix(ctx context.Context, log hclog.Logger, saved hostconfig.Host) {
	if !saved.HasPostfixPair() {
		return
	}

	lastReady := noneReady // treat startup as the end of an outage
	var readySince, retriedAt time.Time
	var users []string
	for await.Sleep(ctx, readinessInterval) {
		ready := findReadyMember(saved.Servers)
		if ready != lastReady {
			lastReady, readySince, users = ready, time.Now(), nil
		}
		isDue := time.Since(readySince) < retryWindow && time.Since(retriedAt) > retryInterval
		if ready == noneReady || !isDue {
			continue
		}

		if users == nil {
			listing, cancel := context.WithTimeout(ctx, listingTimeout)
			users, _ = doveadm.Server{}.ListUsers(listing) // the watchdog reports this error
			cancel()
		}
		if err := postfix.RetryMailboxMail(ctx, users, saved.Servers.Peer().Addr); err != nil {
			log.Warn("cannot retry mailbox deliveries queued in Postfix", "error", err)
		}
		retriedAt = time.Now()
	}
}

// findReadyMember returns the index of the first server whose member is
// accepting mail, or noneReady.
func findReadyMember(servers hostconfig.Servers) int {
	member, err := config.LoadDraft(system.Path(config.DefaultPath))
	if err != nil {
		return noneReady
	}
	_, port, _ := net.SplitHostPort(member.Values.HTTP.Listen)

	client := http.Client{Timeout: readinessInterval, Transport: &http.Transport{DisableKeepAlives: true}}
	return slices.IndexFunc(servers, func(s hostconfig.Server) bool {
		response, err := client.Get("http://" + net.JoinHostPort(s.Addr, port) + "/readyz")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}
