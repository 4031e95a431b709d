package bench

// This file defines the relay workloads, in which applications log in and their
// mail goes to a smart host, and sets up the systems for them. mailraft is
// configured as in docs/queue/relay.md.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/program"
	"mailraft/smtpd/users"
)

const (
	applications   = 10
	password       = "correct-horse-battery" // for every login, including the provider's
	senderDomain   = "example.org"
	customerDomain = "customer.test"

	// applicationRate is far more than an application sends, so we measure the
	// cost of the limiter rather than the limit.
	applicationRate = "1000/1s"

	// relayTime is how long the clients send. A fixed number of messages wouldn't
	// suit systems that differ in speed by a factor of ten.
	relayTime = 3 * time.Second
)

// The relay workloads run by "make bench".
var (
	relayScenarios = []Scenario{
		relayed(Scenario{Name: "app1", Title: "Login per message, 1 client", Sessions: 1, Applications: 1}),
		busyRelay,
		relayed(Scenario{Name: "bulk", Title: "One logged-in connection", Sessions: 1, Applications: 1, ReusesConnection: true}),
		relayed(Scenario{
			Name: "signed", Title: "Ten applications, DKIM, rate limit",
			Sessions: 20, Applications: applications, HasPolicy: true,
		}),
	}

	// busyRelay is the workload that the README quotes.
	busyRelay = relayed(Scenario{Name: "app20", Title: "Login per message, 20 clients", Sessions: 20, Applications: 1})

	// relayWarmUp logs each application in to each of the three members twice.
	relayWarmUp = Scenario{
		Messages: 6 * applications, Sessions: 20, Applications: applications,
		Size: 10 << 10, Recipients: 1, UseTLS: true,
	}
)

// relayed returns s with the settings that all relay workloads share.
func relayed(s Scenario) Scenario {
	s.Messages, s.Time = math.MaxInt, relayTime
	s.Size, s.Recipients, s.UseTLS = 10<<10, 1, true
	return s
}

// login returns the application that sends message n.
func (s Scenario) login(n int) string { return applicationName(n % s.Applications) }

func applicationName(i int) string { return fmt.Sprint("app", i) }

// passwordFile returns a line of the form USER:hash for each application, which
// suits both mailraft and Dovecot.
func passwordFile(hash string) (text string) {
	for i := range applications {
		text += applicationName(i) + ":" + hash + "\n"
	}
	return text
}

// The names of the two Postfix configurations.
const (
	sameHashPostfix = "Postfix, same hash"
	tunedPostfix    = "Postfix, tuned"
)

// relayContenders returns the systems for relayed mail.
func (p Plan) relayContenders() (contenders []contender) {
	hash := users.NewHash(password).String()
	if p.Postfix {
		contenders = append(contenders,
			withSmartHost(sameHashPostfix, func(ctx context.Context, dir, smartHost string) (*system, error) {
				return startRelayingPostfix(ctx, dir, smartHost, "{ARGON2ID}"+hash, "" /* main */)
			}),
			withSmartHost(tunedPostfix, func(ctx context.Context, dir, smartHost string) (*system, error) {
				return startRelayingPostfix(ctx, dir, smartHost, saltedSHA256(password), reusingMain)
			}))
	}
	for _, exe := range p.Exes {
		contenders = append(contenders, withSmartHost(p.nameOf(exe), func(ctx context.Context, dir, smartHost string) (*system, error) {
			return startRelayingBoundary(ctx, loopback.Options{Exe: exe, Dir: dir, Pprof: p.Profiles != ""}, smartHost, hash)
		}))
	}
	return contenders
}

// withSmartHost returns a contender that starts a smart host, and then calls
// startRelay with its HOST:PORT.
func withSmartHost(name string, startRelay func(ctx context.Context, dir, smartHost string) (*system, error)) contender {
	start := func(ctx context.Context, dir string, mailboxes *sink, _ Backlog) (*system, error) {
		smartHost, err := startSmartHost(dir, mailboxes, providerUser)
		if err != nil {
			return nil, err
		}
		s, err := startRelay(ctx, dir, smartHost.Addr())
		if err != nil {
			smartHost.Close()
			return nil, err
		}

		stop := s.stop
		s.provider, s.stop = smartHost, func() { stop(); smartHost.Close() }
		return s, nil
	}
	return contender{name: name, start: start}
}

const submissionConfig = `role = "submission"

[smtp.auth]
users = "%[1]s/users"

[deliver.credential.provider]
hosts = ["127.0.0.1"]
user = "` + providerUser + `"
password-file = "%[1]s/provider.password"

[[deliver.dkim]]
domain = "` + senderDomain + `"
selector = "relay"
key-file = "%[1]s/dkim.pem"
`

// startRelayingBoundary starts three members that check the applications'
// passwords against hash, and relay their mail to smartHost.
func startRelayingBoundary(ctx context.Context, o loopback.Options, smartHost, hash string) (*system, error) {
	_, err := program.Run(ctx, "", "openssl", "genrsa", "-out", filepath.Join(o.Dir, "dkim.pem"), "2048")
	if err := errors.Join(err,
		os.WriteFile(filepath.Join(o.Dir, "users"), []byte(passwordFile(hash)), 0o600),
		os.WriteFile(filepath.Join(o.Dir, "provider.password"), []byte(password), 0o600),
	); err != nil {
		return nil, err
	}

	nextHop, ca := "smtp://"+smartHost, filepath.Join(o.Dir, providerCertificate)
	commands := [][]string{
		{"directory", "next-hop", "add", nextHop, "--credential", "provider", "--ca", ca, "--tls-name", serverName},
		{"directory", "domain", "add", "*", "--next-hop", nextHop},
	}
	for i := range applications {
		commands = append(commands, []string{"directory", "application", "add", applicationName(i), "--sender", "@" + senderDomain})
	}
	s, err := startTLSBoundary(ctx, o, fmt.Sprintf(submissionConfig, o.Dir), commands)
	if err != nil {
		return nil, err
	}

	// A single connection goes to the first target. The first member starts as the
	// leader, which is faster, but two of three clients would reach a follower.
	s.targets = slices.Clone(s.relays)
	slices.Reverse(s.targets)
	return s, nil
}

// setPolicy turns DKIM and the rate limits on or off for scenario. It does
// nothing unless s is a mailraft relay.
func (s *system) setPolicy(ctx context.Context, scenario Scenario) error {
	if s.boundary == nil || s.provider == nil {
		return nil
	}
	s.provider.TakeDeliveries() // checkSignatures should only see this scenario's mail

	var domain, rate string
	if scenario.HasPolicy {
		domain, rate = senderDomain, applicationRate
	}
	_, err := s.boundary.CLI(ctx, "directory", "next-hop", "set", "smtp://"+s.provider.Addr(), "--dkim", domain)
	for i := 0; i < scenario.Applications && err == nil; i++ {
		_, err = s.boundary.CLI(ctx, "directory", "application", "set", applicationName(i), "--rate", rate)
	}
	return err
}

// checkSignatures returns an error if mailraft should have signed the
// scenario's mail but didn't, which would flatter its result.
func (s *system) checkSignatures(scenario Scenario) error {
	if s.boundary == nil || !scenario.HasPolicy {
		return nil
	}
	for _, d := range s.provider.TakeDeliveries() {
		if !strings.Contains(d.Text, "DKIM-Signature:") {
			return fmt.Errorf("a message from %s has no DKIM signature", d.From)
		}
	}
	return nil
}
