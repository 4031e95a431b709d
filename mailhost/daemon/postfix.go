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

// This file gets mail moving again after a cluster outage. Postfix delivers
// mailbox mail through the local cluster member or, failing that, the one on
// the other server (the peer). When neither responds, Postfix marks that route
// as dead, and keeps deferring even new mail for minutes after they're back. So
// we poll both members, and when one becomes ready, we have Postfix retry the
// deferred mailbox deliveries. That also revives the route. We don't flush the
// whole queue, because that would retry all outgoing mail too.

const (
	// readinessInterval is how often we poll the members, and each poll's timeout.
	readinessInterval = 2 * time.Second
	// listingTimeout limits the wait for Dovecot's list of users.
	listingTimeout = 5 * time.Second
	// retryInterval is the minimum time between retries within retryWindow.
	retryInterval = 7 * time.Second
	// retryWindow is how long we keep retrying after a member becomes ready. It
	// covers delivery attempts that started during the outage and time out
	// later.
	retryWindow = time.Minute

	noneReady = -1 // returned by findReadyMember in place of an index
)

// retryPostfixAfterOutages makes Postfix retry deferred mailbox deliveries
// after each outage, until ctx is done. It returns immediately unless saved,
// this server's configuration, shows that it has a peer and that its Postfix
// delivers through the members.
func retryPostfixAfterOutages(ctx context.Context, log hclog.Logger, saved hostconfig.Host) {
	if !saved.HasPostfixPair() {
		return
	}

	lastReady := noneReady // treat startup as the end of an outage
	var readySince, retriedAt time.Time
	var users []string
	for await.Sleep(ctx, readinessInterval) {
		ready := findReadyMember(saved.Servers)
		// Open a new retry window whenever the result changes. Besides the end
		// of an outage, that covers the first server's member going down or
		// coming back while the other is ready.
		if ready != lastReady {
			lastReady, readySince, users = ready, time.Now(), nil
		}
		isDue := time.Since(readySince) < retryWindow && time.Since(retriedAt) > retryInterval
		if ready == noneReady || !isDue {
			continue
		}

		// RetryMailboxMail also matches deferral reasons that name the peer,
		// which is the last host that Postfix tries, so it still works if we
		// can't list the users. One listing per window is enough.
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
// accepting mail, or noneReady. It reads the HTTP port from the local member's
// configuration, and assumes that the other member uses the same one.
func findReadyMember(servers hostconfig.Servers) int {
	memberConfig, err := config.LoadDraft(system.Path(config.DefaultPath))
	if err != nil {
		return noneReady
	}
	_, port, _ := net.SplitHostPort(memberConfig.Values.HTTP.Listen)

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
