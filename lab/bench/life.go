package bench

// Accepting a message is only about a third of the work. This file implements
// "bench life", which compares systems over a message's whole lifecycle:
// acceptance, delivery, tracking and expiry from the Safety Net.

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/fixedport"
)

// ScenarioRun is the result of running a scenario once on one system.
type ScenarioRun struct {
	Rate     float64       // deliveries per second, from the first connection to the last delivery
	Accepted float64       // messages per second, from the first connection until the last client is done
	Latency  time.Duration // median time from the end of DATA to arrival at the mailbox server
	P99      time.Duration // 99th percentile of the same latency
	CPU      time.Duration // per message, across all of the system's processes, including expiry
	Busiest  time.Duration // like CPU, but only for the busiest member; the same as CPU for Postfix
	Written  float64       // bytes written by all processes per byte of mail
	Stored   float64       // growth of one member's data directory per byte of mail; 0 for Postfix
	Memory   int64         // resident bytes of the largest process after the last delivery
	OtherCPU float64       // average number of cores used by other programs and the kernel
}

// ScenarioResults holds one system's results for one scenario, with a run for
// each round.
type ScenarioResults struct {
	System   string
	Scenario Scenario
	Runs     []ScenarioRun
}

// median returns the median of figure across all rounds.
func (l ScenarioResults) median(figure func(ScenarioRun) float64) float64 {
	var all []float64
	for _, run := range l.Runs {
		all = append(all, figure(run))
	}
	return median(all)
}

// result returns the scenario's main metric for run: latency in milliseconds if
// the scenario pauses between messages, and deliveries per second otherwise.
func (l ScenarioResults) result(run ScenarioRun) float64 {
	if l.Scenario.Pause > 0 {
		return ms(run.Latency)
	}
	return run.Rate
}

// spread returns the median, minimum and maximum of l's result.
func (l ScenarioResults) spread() (mid, low, high float64) {
	var all []float64
	for _, run := range l.Runs {
		all = append(all, l.result(run))
	}
	return median(all), slices.Min(all), slices.Max(all)
}

// ratio returns the median ratio of l's result to base's.
func (l ScenarioResults) ratio(base ScenarioResults) float64 { return l.ratioOf(l.result, base) }

// ratioOf returns the median ratio of l's figure to base's. It compares runs
// within each round, because conditions vary from one round to the next.
func (l ScenarioResults) ratioOf(figure func(ScenarioRun) float64, base ScenarioResults) float64 {
	var all []float64
	for i, run := range l.Runs {
		all = append(all, figure(run)/figure(base.Runs[i]))
	}
	return median(all)
}

// Key is a key type for the SMTP server's certificate, expressed as arguments
// to "openssl req -newkey".
type Key []string

// Commonly used key types.
var (
	RSA  = Key{"rsa:2048"}
	P256 = Key{"ec", "-pkeyopt", "ec_paramgen_curve:P-256"}
)

// contender is a system to be compared. Its start function launches it in dir,
// which has been prepared by writeCertificates, and configures it to deliver to
// mailboxes.
type contender struct {
	name  string
	start func(ctx context.Context, dir string, mailboxes *sink, backlog Backlog) (*system, error)
}

// deliveringContenders returns the systems for mail from the internet.
func (p Plan) deliveringContenders() (contenders []contender) {
	if p.Postfix {
		contenders = append(contenders, contender{name: "Postfix", start: startDeliveringPostfix})
	}
	for _, exe := range p.Exes {
		start := func(ctx context.Context, dir string, mailboxes *sink, backlog Backlog) (*system, error) {
			return startDeliveringBoundary(ctx, loopback.Options{Exe: exe, Dir: dir, Pprof: p.Profiles != ""}, mailboxes, backlog)
		}
		contenders = append(contenders, contender{name: p.nameOf(exe), start: start})
	}
	return contenders
}

// Compare runs the scenarios on each system for p.Rounds rounds, and returns
// the results indexed by scenario and then by system. The servers get a
// certificate for each key. Systems run one at a time and start from scratch in
// every round, and their order is reversed in alternate rounds. Either all of
// the scenarios must be relayed, or none.
func (p Plan) Compare(ctx context.Context, keys []Key, scenarios ...Scenario) ([][]ScenarioResults, error) {
	contenders := p.deliveringContenders()
	if scenarios[0].IsRelayed() {
		contenders = p.relayContenders()
	}
	if slices.ContainsFunc(scenarios, func(s Scenario) bool { return s.IsRelayed() != scenarios[0].IsRelayed() }) {
		return nil, errors.New("relayed and delivered mail need different setups; compare them in separate runs")
	}

	results := make([][]ScenarioResults, len(scenarios))
	for i, scenario := range scenarios {
		for _, c := range contenders {
			results[i] = append(results[i], ScenarioResults{System: c.name, Scenario: scenario})
		}
	}
	for round := range p.Rounds {
		turns := slices.All(contenders)
		if round%2 == 1 {
			turns = slices.Backward(contenders)
		}
		for j, c := range turns {
			runs, err := p.takeTurn(ctx, c, keys, scenarios)
			if err != nil {
				return nil, fmt.Errorf("round %d, %s: %w", round+1, c.name, err)
			}
			for i, run := range runs {
				results[i][j].Runs = append(results[i][j].Runs, run)
				fmt.Fprintf(p.Out, "round %d  %-6s %-18s %6.0f/s  p50 %7.1f ms  %6d µs/msg  write amp %.2f  other CPU %.2f\n",
					round+1, scenarios[i].Name, c.name, run.Rate, ms(run.Latency), run.CPU.Microseconds(), run.Written, run.OtherCPU)
			}
		}
	}
	return results, nil
}

// takeTurn starts a system, runs each scenario on it once, and tears it down.
func (p Plan) takeTurn(ctx context.Context, c contender, keys []Key, scenarios []Scenario) ([]ScenarioRun, error) {
	dir := filepath.Join(p.Dir, "turn")
	defer os.RemoveAll(dir)
	if err := writeCertificates(dir, keys); err != nil {
		return nil, err
	}
	mailboxes, err := newSink()
	if err != nil {
		return nil, err
	}
	defer mailboxes.close()
	s, err := c.start(ctx, dir, mailboxes, scenarios[len(scenarios)-1].Backlog)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	s.name = c.name
	if len(keys) > 1 {
		if err := checkPrefersECDSA(ctx, s.targets[0]); err != nil {
			return nil, err
		}
	}

	// Warm up so that Postfix has started its processes and mailraft has opened
	// its connections before we measure.
	warmUp := realMail
	warmUp.Messages = 150
	if scenarios[0].IsRelayed() {
		warmUp = relayWarmUp
	}
	if _, err := warmUp.run(ctx, s.targets, mailboxes); err != nil {
		return nil, fmt.Errorf("warm up: %w", err)
	}
	var runs []ScenarioRun
	for _, scenario := range scenarios {
		run, err := p.measureScenario(ctx, s, scenario, mailboxes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", scenario.Title, err)
		}
		runs = append(runs, run)
	}
	return runs, nil
}

// measureScenario runs a scenario on s. On a mailraft cluster, it then expires
// the mail so that the cost of expiry is included, unless the scenario measures
// latency or has a backlog.
func (p Plan) measureScenario(ctx context.Context, s *system, scenario Scenario, mailboxes *sink) (ScenarioRun, error) {
	if err := s.setPolicy(ctx, scenario); err != nil {
		return ScenarioRun{}, err
	}
	awaitQuiet(ctx)
	if err := scenario.Backlog.send(ctx, s.relays); err != nil {
		return ScenarioRun{}, fmt.Errorf("queue backlog: %w", err)
	}
	stored := s.storedBytes()
	before := s.sampleUsage()
	waitForProfiles := p.profile(ctx, s, scenario.Name)
	sent, err := scenario.run(ctx, s.targets, mailboxes)
	if err != nil {
		return ScenarioRun{}, err
	}
	result := ScenarioRun{
		Rate:     float64(sent.messages*scenario.Recipients) / sent.took.Seconds(),
		Accepted: float64(sent.messages) / sent.sending.Seconds(),
		Latency:  sent.latency,
		P99:      sent.p99,
		Stored:   float64(s.storedBytes()-stored) / float64(sent.bytes),
		OtherCPU: s.sampleUsage().otherCPUSince(before).Seconds() / sent.took.Seconds(),
	}
	for _, pid := range s.pids() {
		result.Memory = max(result.Memory, memoryOf(pid))
	}
	if s.boundary != nil && scenario.Pause == 0 && scenario.Backlog == (Backlog{}) {
		if err := expireAllMail(ctx, s.boundary); err != nil {
			return ScenarioRun{}, fmt.Errorf("expire mail: %w", err)
		}
	}
	after := s.sampleUsage()
	waitForProfiles()
	result.CPU = (after.cpu - before.cpu) / time.Duration(sent.messages)
	result.Busiest = after.busiestSince(before) / time.Duration(sent.messages)
	result.Written = float64(after.written-before.written) / float64(sent.bytes)
	return result, s.checkSignatures(scenario)
}

// storedBytes returns the size of the first member's data directory, excluding
// its log file, or 0 if s isn't a mailraft cluster.
func (s *system) storedBytes() (bytes int64) {
	if s.boundary == nil {
		return 0
	}
	dir := s.boundary.Members[0].Dir
	return dirSize(dir) - dirSize(filepath.Join(dir, "mailraft.log"))
}

// expireAllMail shortens the cluster's retention settings, waits for all mail
// to expire, and restores the defaults.
func expireAllMail(ctx context.Context, b *loopback.Boundary) error {
	ctx, cancel := context.WithTimeout(ctx, scenarioTimeout)
	defer cancel()
	// Let the shadow servers discard their messages first, as they would during
	// a normal hold time. Any message they don't discard in time also has to
	// wait for message-expiration-timeout.
	if _, err := b.CLI(ctx, "config", "set", "shadow-heartbeat-frequency=1s"); err != nil {
		return err
	}
	time.Sleep(time.Second)
	awaitQuiet(ctx)
	_, err := b.CLI(ctx, "config", "set", "safety-net-hold-time=1s", "message-expiration-timeout=1s", "--confirm", "dev")
	if err != nil {
		return err
	}
	for {
		if err := sleep(ctx, 500*time.Millisecond); err != nil {
			return err
		}
		left, err := b.CLI(ctx, "message", "list", "--state", "all", "--limit", "1", "-o", "id")
		if err != nil {
			return err
		}
		if left == "" {
			break
		}
	}
	_, err = b.CLI(ctx, "config", "set", "shadow-heartbeat-frequency=", "safety-net-hold-time=", "message-expiration-timeout=")
	return err
}

// startDeliveringBoundary starts three members that offer STARTTLS and deliver
// to mailboxes.
func startDeliveringBoundary(ctx context.Context, o loopback.Options, mailboxes *sink, backlog Backlog) (*system, error) {
	commands := [][]string{{"database", "copy", "set", "--address", mailboxes.addr(), "DB1", "a"}}
	if backlog == (Backlog{}) {
		return startTLSBoundary(ctx, o, "" /* listener */, commands)
	}

	commands = append(commands, []string{"directory", "domain", "add", "*", "--next-hop", "mx:"},
		[]string{"directory", "domain", "add", throttlingDomain, "--next-hop", "smtp://" + mailboxes.l.Addr().String()})
	return startTLSBoundary(ctx, o, backlogConfig, commands)
}

// startTLSBoundary starts three members that offer STARTTLS, runs commands, and
// resumes the queues. Unless listener is empty, each member gets a second SMTP
// listener, whose address is in system.relays. listener holds its settings, and
// may continue with other sections of the configuration file.
func startTLSBoundary(ctx context.Context, o loopback.Options, listener string, commands [][]string) (*system, error) {
	var relays []string
	if listener != "" {
		for range 3 {
			addr, err := fixedport.Addr()
			if err != nil {
				return nil, err
			}
			relays = append(relays, addr)
		}
	}
	files := fmt.Sprintf("[smtp]\ntls-cert = %q\ntls-key = %q\n", filepath.Join(o.Dir, "cert.pem"), filepath.Join(o.Dir, "key.pem"))
	o.EditConfig = func(member int, text string) string {
		if relays != nil {
			text += fmt.Sprintf("\n[[smtp.listener]]\nlisten = %q\n%s", relays[member], listener)
		}
		return strings.Replace(text, "[smtp]\n", files, 1)
	}
	s, err := startBoundary(ctx, o)
	if err != nil {
		return nil, err
	}
	s.relays = relays
	for _, command := range append(commands, []string{"queue", "resume", "--all"}) {
		if _, err := s.boundary.CLI(ctx, command...); err != nil {
			s.stop()
			return nil, err
		}
	}
	return s, nil
}

const backlogConfig = `role = "internal"
relay-networks = ["127.0.0.0/8"]

[deliver]
resolvers = ["127.0.0.1:` + closedPort + `"]
`

// serverName is the name in every certificate.
const serverName = "mx." + Domain

// writeCertificates creates dir and generates a self-signed certificate for
// each key. It writes them to cert.pem and key.pem for mailraft, and to
// chains.pem for Postfix.
func writeCertificates(dir string, keys []Key) error {
	var certificates, privateKeys, chains []byte
	for _, key := range keys {
		words := []string{"req", "-x509", "-nodes", "-subj", "/CN=" + serverName, "-addext", "subjectAltName=DNS:" + serverName}
		out, err := exec.Command("openssl", slices.Concat(words, []string{"-keyout", "-", "-newkey"}, key)...).Output()
		privateKey, certificate := pem.Decode(out)
		if err != nil || privateKey == nil {
			return fmt.Errorf("create a certificate with openssl: %w", cmp.Or(err, errors.New("no key in output")))
		}
		certificates = append(certificates, certificate...)
		privateKeys = append(privateKeys, pem.EncodeToMemory(privateKey)...)
		chains = append(chains, out...)
	}
	return errors.Join(os.MkdirAll(dir, 0o755),
		os.WriteFile(filepath.Join(dir, "cert.pem"), certificates, 0o644),
		os.WriteFile(filepath.Join(dir, "key.pem"), privateKeys, 0o600),
		os.WriteFile(filepath.Join(dir, "chains.pem"), chains, 0o600))
}

// checkPrefersECDSA returns an error if a server that has both certificates
// presents the slower RSA one.
func checkPrefersECDSA(ctx context.Context, target string) error {
	session, err := realMail.connect(ctx, target, 0)
	if err != nil {
		return err
	}
	defer session.Close()
	if session.nc.(*tls.Conn).ConnectionState().PeerCertificates[0].PublicKeyAlgorithm == x509.RSA {
		return errors.New("server chose its RSA certificate over the faster alternative")
	}
	return nil
}

// ScenarioTable writes the results of Compare as a Markdown table. Ratios are
// relative to the first system.
func ScenarioTable(w io.Writer, results [][]ScenarioResults) {
	fmt.Fprintln(w, "| Workload | System | Median (range) | Ratio | CPU per message (µs) | Write amplification |")
	fmt.Fprintln(w, "|---|---|--:|--:|--:|--:|")
	for _, systems := range results {
		for i, l := range systems {
			var title, ratio, cost string
			if i == 0 {
				title = l.Scenario.Title
			} else {
				ratio = fmt.Sprintf("**%.2f**", l.ratio(systems[0]))
			}
			format := "%.0f deliveries/s (%.0f to %.0f)"
			if l.Scenario.Pause > 0 {
				format = "%.1f ms latency (%.1f to %.1f)"
				cost = " | " // two empty columns
			} else {
				cpu := l.median(func(run ScenarioRun) float64 { return float64(run.CPU.Microseconds()) })
				cost = fmt.Sprintf("%.0f | %.1f", cpu, l.median(func(run ScenarioRun) float64 { return run.Written }))
			}
			mid, low, high := l.spread()
			result := fmt.Sprintf(format, mid, low, high)
			fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", title, l.System, result, ratio, cost)
		}
	}
}
