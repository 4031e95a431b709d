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

// After an outage of the members, Postfix would hold the mail for mailboxes for minutes, even new mail. This file polls the two
// members to which Postfix passes mail, and lets Postfix retry when one of them has become ready.

const (
	readinessInterval = 2 * time.Second
	listingTimeout    = 5 * time.Second
	retryInterval     = 7 * time.Second
	// retryWindow covers the attempts that have begun during the outage, and that time out after it.
	retryWindow = time.Minute

	noneReady = -1 // instead of the index of a server
)

// resumePostfix ends the backoff of Postfix after each outage, until the context ends.
func resumePostfix(ctx context.Context, log hclog.Logger, saved hostconfig.Host) {
	if !saved.HasPostfixPair() {
		return
	}

	lastReady := noneReady // a boot is an outage too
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
			users, _ = doveadm.Server{}.ListUsers(listing) // the watchdog reports a failure
			cancel()
		}
		if err := postfix.RetryMailboxMail(ctx, users, saved.Servers.Peer().Addr); err != nil {
			log.Warn("cannot retry mailbox deliveries queued in Postfix", "error", err)
		}
		retriedAt = time.Now()
	}
}

// findReadyMember returns the index of the first server whose member accepts mail, or noneReady.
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
