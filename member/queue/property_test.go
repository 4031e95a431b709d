package queue_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
)

var providerSeeds = flag.Int("provider-seeds", 20, "number of seeds for TestRandomProviders")

// refusals lists what providers reply at each stage when an account has a problem.
var refusals = map[stage][]string{
	atConnect: {hangUp, "421 4.3.2 Service not available", "554 5.7.1 Go away"},
	atLogin:   {"535 5.7.8 Not accepted", "454 4.7.0 Too many login attempts", "421 4.7.0 Try again later", hangUp},
	atMail:    transactionRefusals,
	atRcpt:    transactionRefusals,
	atData:    transactionRefusals,
	atContent: transactionRefusals,
}

var transactionRefusals = []string{
	"550 5.4.5 Daily SMTP relay limit exceeded", "554 5.2.0 Quota exceeded", "550 5.1.90 Daily limit for recipients",
	"550 5.7.1 Account suspended", "554 Message rejected", "550 Limit exceeded", "530 5.7.57 Not authenticated", "554 5.2.2 Mailbox full",
	"450 4.2.1 Peak limit exceeded", "451 4.1.8 Sender not found", "454 Throttling failure", "421 4.7.0 Closing connection",
	"432 4.3.2 Concurrent connections limit exceeded", hangUp,
}

// scope says whose mail a fault affects.
type scope string

const (
	everyone  scope = "everyone"
	oneMember scope = "m3"
	oneSender scope = scanner
)

// episode is a provider's temporary problem with our account.
type episode struct {
	stage    stage
	reply    string
	scope    scope
	duration time.Duration
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// randomEpisode returns an episode that may outlast the given expiry time for
// mail, and even that for its bounces.
func randomEpisode(random *rand.Rand, expiry time.Duration) episode {
	e := episode{
		stage:    pick(random, atConnect, atLogin, atMail, atRcpt, atData, atContent),
		scope:    pick(random, everyone, everyone, oneMember, oneSender),
		duration: pick(random, time.Minute, expiry/3, expiry*5/4, expiry*9/4),
	}
	e.reply = pick(random, refusals[e.stage]...)
	if e.scope == oneSender && e.precedesMail() {
		e.scope = everyone
	}
	return e
}

// precedesMail reports whether the provider refuses before it knows the sender.
func (e episode) precedesMail() bool { return e.stage == atConnect || e.stage == atLogin }

func (e episode) rule() rule {
	return refuseIf(e.stage, e.reply, func(r request) bool {
		return e.scope == everyone || e.scope == oneMember && r.member == admintest.M3 || e.scope == oneSender && r.sender == scanner
	})
}

// TestRandomProviders checks that, with no settings for it, accepted mail is
// delivered, returned, or kept with a warning, that the status warns exactly when
// mail is stuck, and that we don't log in more often than providers tolerate.
func TestRandomProviders(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates thousands of TLS handshakes")
	}
	for seed := range uint64(*providerSeeds) {
		inBubble(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			r, expiry := newRelay(t), params.Defaults.MessageExpirationTimeout
			if seed%20 != 19 { // days of retries take a while to simulate
				expiry = 5 * time.Hour
				r.commit(command.KindConfigure, command.Configure{Set: map[string]string{
					"message-expiration-timeout": "5h", "safety-net-hold-time": "5h",
				}})
			}
			e := randomEpisode(random, expiry)
			nullStage := pick(random, "never", atMail, atRcpt, atContent)
			r.pipelining = pick(random, true, false)
			t.Logf("%q at %s for %s, for %s; null sender refused at %s; pipelining %t",
				e.reply, e.stage, e.scope, e.duration, nullStage, r.pipelining)
			normal := []rule{refuseNullSender(nullStage), unknownUsers, fullMailbox, malformed}

			r.setRules(normal...)
			bad := runNormalDay(r)

			r.setRules(slices.Concat([]rule{e.rule()}, normal)...)
			good := runEpisode(r, e, random)
			bad = append(bad, r.send(shop, to("typo@far.test")))
			for end := time.Now().Add(e.duration); time.Now().Before(end); {
				r.pass(min(time.Until(end), expiry/4))
				good = append(good, r.send(pick(random, shop, scanner)))
				checkNothingIsLost(r, good, bad)
				if e.scope == everyone {
					r.wantWarning("provider.test")
				}
			}

			r.setRules(normal...)
			r.pass(3 * expiry) // enough for any retry, for the full mailbox to bounce, and for the hold time
			checkRecovery(r, good, bad)
			if e.scope == everyone || e.duration < expiry/2 {
				r.wantFate(delivered, good...)
			}
		})
	}
}

// runNormalDay sends good mail along with some that must bounce, which it returns.
func runNormalDay(r *relay) (bad []message) {
	good := r.sendMany(3, shop)
	bad = []message{r.send(shop, to("typo@far.test", "typo2@far.test", "typo3@far.test")), r.send(scanner, saying("MALFORMED"))}
	r.send("noreply@site.test", to("typo@far.test"))
	r.send("stranger@far.test", fromOutside, to("typo@far.test"))
	r.pass(time.Second)
	r.wantFate(delivered, good...)
	r.wantFate(returned, bad...)

	bad = append(bad, r.sendMany(4, shop, to("full@far.test"))...)
	for range 4 {
		r.pass(5 * time.Minute)
		r.wantWarning("")
	}
	return bad
}

// runEpisode covers the first 20 minutes of e, and returns the mail that it sent.
func runEpisode(r *relay, e episode, random *rand.Rand) (good []message) {
	const messages = 18
	before := r.countLogins()
	for range messages {
		good = append(good, r.send(pick(random, shop, scanner)))
		r.pass(2 * time.Second)
	}
	r.pass(24 * time.Second)

	isLoginRejected := e.stage == atLogin && strings.HasPrefix(e.reply, "5")
	if isLoginRejected || e.scope == oneMember && !e.precedesMail() && e.reply != "421 4.7.0 Closing connection" {
		r.wantWarning("provider.test")
	}

	// A message can only cost several logins if the provider ends its sessions
	// without telling us to slow down. The full mailbox's four are retried too.
	r.pass(3 * time.Minute)
	budget := messages + 4 + len(allMembers)
	if e.reply == hangUp || strings.HasPrefix(e.reply, "432") {
		budget *= 8
	}
	if n := r.countLogins() - before; n > budget {
		r.t.Errorf("%d logins in 4 minutes, want at most %d", n, budget)
	}

	r.pass(16 * time.Minute)
	if e.scope != oneSender {
		r.wantWarning("provider.test")
	}
	return good
}

// checkNothingIsLost checks that no message has disappeared without a bounce.
func checkNothingIsLost(r *relay, lists ...[]message) {
	for _, m := range slices.Concat(lists...) {
		if r.fateOf(m) == lost {
			r.t.Fatalf("after %s: %s from %s to %s is lost", time.Since(r.began), m.subject, m.sender, m.to)
		}
	}
}

// checkRecovery checks the outcome once the provider has long been working again.
func checkRecovery(r *relay, good, bad []message) {
	checkNothingIsLost(r, good, bad)

	warning := ""
	for _, m := range slices.Concat(good, bad) {
		switch r.fateOf(m) {
		case queued:
			r.t.Errorf("%s from %s to %s is still queued", m.subject, m.sender, m.to)
		case kept:
			warning = unreturnedText
		}
	}
	r.wantWarning(warning)
}
