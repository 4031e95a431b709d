//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/lab/internal/provider"
)

// The default route's limits in docs/queue/relay.md.
const relayRate, relayConnections = 10, 6

// TestRelayOnThreeHosts follows docs/queue/relay.md, and then has Nodemailer
// and msmtp send mail through a provider that misbehaves. It takes three minutes,
// because the alert takes two.
func TestRelayOnThreeHosts(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat("/usr/share/nodejs/nodemailer"); err != nil {
		t.Skip("the package node-nodemailer is not installed")
	}
	if !runInNamespace(t) {
		return
	}
	s := newRelaySite(t)
	began := time.Now()
	for _, stage := range []struct {
		name string
		run  func()
	}{
		{"installation", s.installRelay},
		{"fallback", s.addFallback},
		{"unknown recipient", s.bounceUnknownRecipient},
		{"throttling and expired tokens", s.surviveThrottling},
		{"daily limit and a killed member", s.reachDailyLimit},
		{"outage", s.useFallback},
		{"sender route", s.sendNewsletter},
		{"alert", s.awaitAlert},
		{"recovery", s.returnToProvider},
		{"retry", s.sendHeldMail},
	} {
		t.Logf("%s: %s", time.Since(began).Round(time.Second), stage.name)
		stage.run()
	}

	s.Section("Try it on a laptop") // TestRelayOnALaptop runs this
	s.Block("smarthost:")           // and lab/kubernetes runs these
	s.Section("Install with Helm")
	s.CheckComplete("")
}

// send has Nodemailer submit n messages, divided among the hosts, and returns their recipients.
func (s *relaySite) send(user, sender string, n int) (recipients []string) {
	s.t.Helper()
	for i := range n {
		recipients = append(recipients, fmt.Sprintf("user%d@example.com", len(s.sent)+i))
	}
	hosts := strings.Join([]string{hostAddr(0), hostAddr(1), hostAddr(2)}, ",")
	runCommand(s.t, "node", append([]string{"testdata/application.js", hosts, user, applicationPassword, sender}, recipients...)...)
	s.sent = append(s.sent, recipients...)
	return recipients
}

// deliveriesTo returns p's deliveries to any of the recipients, in order.
func deliveriesTo(p *provider.Provider, recipients ...string) []provider.Delivery {
	return slices.DeleteFunc(p.Log().Deliveries, func(d provider.Delivery) bool { return !slices.Contains(recipients, d.To) })
}

// awaitDeliveries waits until p has one delivery per recipient, all from the given account.
func (s *relaySite) awaitDeliveries(p *provider.Provider, from provider.Account, recipients ...string) (got []provider.Delivery) {
	s.t.Helper()
	retry(s.t, func() error {
		if got = deliveriesTo(p, recipients...); len(got) != len(recipients) {
			return fmt.Errorf("%d deliveries to %d recipients\n%s", len(got), len(recipients), s.at.sh("mailraft status"))
		}
		return nil
	})
	for _, d := range got {
		if d.User != from.User {
			s.t.Errorf("the mail for %s was sent as %q, want %q", d.To, d.User, from.User)
		}
	}
	return got
}

// checkRate verifies that no three seconds have more deliveries than the rate
// allows. Each connection can add one that started earlier.
func (s *relaySite) checkRate(deliveries []provider.Delivery, perSecond, connections int) {
	s.t.Helper()
	const seconds = 3
	limit := seconds*perSecond + connections
	if len(deliveries) <= limit {
		s.t.Fatalf("%d deliveries are too few to exceed the rate", len(deliveries))
	}
	for i, d := range deliveries[limit:] {
		if took := d.At.Sub(deliveries[i].At); took < seconds*time.Second {
			s.t.Fatalf("%d messages were sent in %s, but the limit is %d a second", limit+1, took, perSecond)
		}
	}
}

// awaitHealthy waits until the queue is empty and nothing is wrong.
func (s *relaySite) awaitHealthy() {
	s.t.Helper()
	s.awaitOutput("mailraft status", "3 of 3 voters up", "delivered Yes", "The queue is empty")
	s.awaitOutput("mailraft check", "^MAILRAFT OK")
}

func (s *relaySite) bounceUnknownRecipient() {
	s.at.sh(`echo 'Subject: Hello' | msmtp --file /dev/null --host relay.example.org --port 587 --tls --tls-trust-file "$SSL_CERT_FILE" \
		--auth --user app --passwordeval 'echo ` + applicationPassword + `' --from app@example.org ` + provider.UnknownUser + "@example.com")

	bounce := s.awaitDeliveries(s.provider, relayAccount, "app@example.org")[0]
	if bounce.From != "" || !strings.Contains(bounce.Text, "Status: 5.1.1") {
		s.t.Errorf("unexpected bounce from <%s>:\n%s", bounce.From, bounce.Text)
	}
	s.awaitHealthy()
}

func (s *relaySite) surviveThrottling() {
	const messages, throttled = 60, 18
	before := s.provider.Log()
	s.provider.Throttle(throttled)
	deliveries := s.awaitDeliveries(s.provider, relayAccount, s.send("app", "app@example.org", messages)...)
	s.checkRate(deliveries, relayRate, relayConnections)

	// That took over five seconds, which is how soon a member may replace a token.
	s.provider.ExpireTokens()
	s.awaitDeliveries(s.provider, relayAccount, s.send("app", "app@example.org", 12)...)
	s.awaitHealthy()

	// Each connection needs one login per token, and may try the expired one first.
	after := s.provider.Log()
	logins, failed := after.Logins["relay"]-before.Logins["relay"], after.FailedLogins["relay"]
	s.t.Logf("%d logins, %d failed logins, %d tokens", logins, failed, after.Tokens-before.Tokens)
	if tokens := after.Tokens - before.Tokens; tokens < 1 || tokens > 2*len(s.hosts) {
		s.t.Errorf("%d tokens were requested, want at most two per member", tokens)
	}
	if after.Throttled != throttled || logins > 2*relayConnections || failed > relayConnections {
		s.t.Errorf("%d throttled messages and an expired token caused %d logins and %d failed ones", after.Throttled, logins, failed)
	}
}

// reachDailyLimit kills the member that sends the last permitted message, before
// it gets the provider's reply.
func (s *relaySite) reachDailyLimit() {
	const messages, quota = 45, 15
	suspend, resume, _ := strings.Cut(s.Block("queue suspend relay/"), "\n")
	s.at.sh(suspend)
	recipients := s.send("app", "app@example.org", messages)

	killed := make(chan *guideHost, 1)
	var count atomic.Int32
	s.provider.OnDelivery(func(d provider.Delivery) {
		if count.Add(1) == quota {
			h := s.hosts[slices.IndexFunc(s.hosts, func(h *guideHost) bool { return hostAddr(h.i) == d.Client })]
			h.killService()
			killed <- h
		}
	})
	s.provider.SetQuota("relay", quota)
	s.at.sh(resume)
	var victim *guideHost
	select {
	case victim = <-killed:
	case <-time.After(time.Minute):
		s.t.Fatalf("only %d of %d messages were sent", count.Load(), quota)
	}
	s.provider.OnDelivery(nil)
	s.at = s.hosts[(victim.i+1)%len(s.hosts)]

	// We can't see which of its latest deliveries the victim had recorded.
	isFromOthers := func(d provider.Delivery) bool { return d.Client != hostAddr(victim.i) }
	accepted := slices.DeleteFunc(deliveriesTo(s.provider, recipients...), isFromOthers)
	for _, d := range accepted[max(0, len(accepted)-relayConnections/len(s.hosts)):] {
		s.inFlight[d.To] = true
	}

	// The count is only complete after the others have taken over the victim's mail.
	held := fmt.Sprintf(`(%d|%d) messages are held for \S+ \([^)]*550 5\.4\.5`, messages-quota+1, messages-quota+2)
	s.awaitOutput("mailraft status", `^Smart host \S+ is rejecting all mail`, "is not getting through", "2 of 3 voters up", held)
	victim.startService()
	s.awaitOutput("mailraft status", "3 of 3 voters up")
	s.awaitOutput("mailraft check", "^MAILRAFT WARNING.*is rejecting all mail")
}

// sendNewsletter adds a sender route, whose account hasn't reached a limit.
func (s *relaySite) sendNewsletter() {
	const rate, connections, hop = 3, 3, "smtp://smtp.example.net:587#news"
	s.at.sh(fmt.Sprintf("mailraft directory next-hop add %s --credential news --rate %d/1s --connections-max %d", hop, rate, connections))
	s.at.sh("mailraft directory domain set '*' --sender-route news@example.org=" + hop)
	s.checkRate(s.awaitDeliveries(s.provider, newsAccount, s.send("app", "news@example.org", 21)...), rate, connections)

	// A slow provider would need more connections to keep up the rate.
	s.provider.OnDelivery(func(provider.Delivery) { time.Sleep(2500 * time.Millisecond) })
	s.awaitDeliveries(s.provider, newsAccount, s.send("app", "news@example.org", 12)...)
	s.provider.OnDelivery(nil)
	s.awaitOutput("mailraft queue list | grep -c '#news' || true", "^0$")

	// The provider may see a new connection before it notices that the old one has closed.
	if n := s.provider.Log().MaxSessions["news"]; n > connections+1 {
		s.t.Errorf("the sender route had %d connections, but the limit is %d", n, connections)
	}
	s.awaitOutput("mailraft check", "^MAILRAFT WARNING.*is rejecting all mail")
}

func (s *relaySite) useFallback() {
	s.provider.SetDown(true)
	recipients := s.send("app", "app@example.org", 9)
	s.awaitDeliveries(s.backup, backupAccount, recipients...)
	s.awaitOutput("mailraft check", "^MAILRAFT WARNING", "fallback smtp://smtp.example.com:587", "is rejecting all mail")
	s.provider.SetDown(false)
}

func (s *relaySite) awaitAlert() {
	check := func() error { return s.checkAlerts("is rejecting all mail", 1) }
	for end := time.Now().Add(2 * time.Minute); check() != nil && time.Now().Before(end); {
		time.Sleep(200 * time.Millisecond)
	}
	retry(s.t, check)
}

// returnToProvider lifts the limit, and sends mail through every member until
// they've all left the fallback. They only try the provider once a minute.
func (s *relaySite) returnToProvider() {
	s.provider.LiftQuota("relay")
	retry(s.t, func() error {
		recipients := s.send("app", "app@example.org", len(s.hosts))
		time.Sleep(2 * time.Second)
		if n := len(deliveriesTo(s.provider, recipients...)); n != len(recipients) {
			return fmt.Errorf("only %d of %d new messages went to the provider", n, len(recipients))
		}
		return nil
	})

	// Held mail alone is only a note.
	s.awaitOutput("mailraft check", "^MAILRAFT OK")
	s.awaitOutput("mailraft status", "3[12] messages are held")
}

// sendHeldMail follows "Send held mail", and then accounts for every message.
func (s *relaySite) sendHeldMail() {
	toBackup := len(s.backup.Log().Deliveries)
	s.at.run(s.Block("queue retry"), nil)
	s.awaitHealthy()

	log := s.provider.Log()
	if n := len(s.backup.Log().Deliveries) - toBackup; n != 0 {
		s.t.Errorf("%d held messages went to the fallback", n)
	}
	if n := log.MaxSessions["relay"]; n > relayConnections+1 {
		s.t.Errorf("the default route had %d connections, but the limit is %d", n, relayConnections)
	}

	copies := map[string]int{}
	for _, d := range append(log.Deliveries, s.backup.Log().Deliveries...) {
		copies[d.To]++
	}
	var errs []error
	for _, to := range append(s.sent, "app@example.org") { // the application only gets the unknown recipient's bounce
		if n := copies[to]; n != 1 && (n != 2 || !s.inFlight[to]) {
			errs = append(errs, fmt.Errorf("%s got %d copies", to, n))
		}
	}
	s.must(errors.Join(errs...))
	s.t.Logf("%d messages, %d duplicates, %d rejections, logins: %v",
		len(s.sent), len(log.Deliveries)+toBackup-len(copies), log.OverQuota, log.Logins)

	if out := s.awaitOutput("mailraft message track user10@example.com", "user10@example.com"); strings.Contains(out, "314159") {
		s.t.Errorf("the tracking records show a subject:\n%s", out)
	}
}
