package bench

// Accepting is only the first third of the work for a message. This file compares systems over the whole life of their
// mail: accepted, delivered, recorded, and deleted from the Safety Net.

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

// Life is the result of one run of a scenario.
type Life struct {
	Rate    float64       // deliveries per second, from the first connection to the last delivery
	Latency time.Duration // median from the final dot to the mailbox server
	P99     time.Duration // of the same time
	CPU     time.Duration // of all processes of the system for each message, including its expiry
	Written float64       // bytes written by all processes for each byte of mail
	Stored  float64       // growth of one member's data directory for each byte of mail; 0 for Postfix
	Memory  int64         // bytes in the largest process after the last delivery
	Foreign float64       // processors used by other programs and the kernel
}

// Lives has the runs of one system with one scenario, one for each round.
type Lives struct {
	System   string
	Scenario Scenario
	Runs     []Life
}

// median returns the median of a figure over the rounds.
func (l Lives) median(figure func(Life) float64) float64 {
	var all []float64
	for _, run := range l.Runs {
		all = append(all, figure(run))
	}
	return median(all)
}

// result returns the figure that counts in the scenario: milliseconds if it has pauses, and otherwise the rate.
func (l Lives) result(run Life) float64 {
	if l.Scenario.Pause > 0 {
		return ms(run.Latency)
	}
	return run.Rate
}

// ratio returns the median of the ratios of the results in each round, because the conditions differ between rounds.
func (l Lives) ratio(base Lives) float64 {
	var all []float64
	for i, run := range l.Runs {
		all = append(all, l.result(run)/base.result(base.Runs[i]))
	}
	return median(all)
}

// Key is the kind of key in the certificate for SMTP, as arguments of "openssl req -newkey".
type Key []string

// The keys that administrators choose between.
var (
	RSA  = Key{"rsa:2048"}
	P256 = Key{"ec", "-pkeyopt", "ec_paramgen_curve:P-256"}
)

// contender starts a system in a directory that has the files of writeCertificates. The system delivers to mailboxes.
type contender struct {
	name  string
	start func(ctx context.Context, dir string, mailboxes *sink, trouble Trouble) (*system, error)
}

// Compare runs the scenarios on all systems in turns, and returns the results by scenario and then by system. Each round
// starts each system anew. Every other round has the reverse order.
func (p Plan) Compare(ctx context.Context, keys []Key, scenarios ...Scenario) ([][]Lives, error) {
	var contenders []contender
	if p.Postfix {
		contenders = append(contenders, contender{name: "Postfix", start: startDeliveringPostfix})
	}
	for _, exe := range p.Exes {
		start := func(ctx context.Context, dir string, mailboxes *sink, trouble Trouble) (*system, error) {
			return startDeliveringBoundary(ctx, loopback.Options{Exe: exe, Dir: dir, Pprof: p.Profiles != ""}, mailboxes, trouble)
		}
		contenders = append(contenders, contender{name: p.nameOf(exe), start: start})
	}
	results := make([][]Lives, len(scenarios))
	for i, scenario := range scenarios {
		for _, c := range contenders {
			results[i] = append(results[i], Lives{System: c.name, Scenario: scenario})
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
				fmt.Fprintf(p.Out, "round %d  %-6s %-10s %6.0f/s  p50 %7.1f ms  %6d µs/msg  write amp %.2f  other CPU %.2f\n",
					round+1, scenarios[i].Name, c.name, run.Rate, ms(run.Latency), run.CPU.Microseconds(), run.Written, run.Foreign)
			}
		}
	}
	return results, nil
}

// takeTurn starts a system, runs each scenario once, and removes the system.
func (p Plan) takeTurn(ctx context.Context, c contender, keys []Key, scenarios []Scenario) ([]Life, error) {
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
	s, err := c.start(ctx, dir, mailboxes, scenarios[len(scenarios)-1].Trouble)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	s.name = c.name
	if len(keys) > 1 {
		if err := checkCheapKey(ctx, s.targets[0]); err != nil {
			return nil, err
		}
	}

	// The first mail starts the processes of Postfix, and opens the connections of mailraft.
	warmUp := realMail
	warmUp.Messages = 150
	if _, err := warmUp.run(ctx, s.targets, mailboxes); err != nil {
		return nil, fmt.Errorf("warm up: %w", err)
	}
	var runs []Life
	for _, scenario := range scenarios {
		run, err := p.measureLife(ctx, s, scenario, mailboxes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", scenario.Title, err)
		}
		runs = append(runs, run)
	}
	return runs, nil
}

// measureLife runs a scenario, and then lets its mail expire.
func (p Plan) measureLife(ctx context.Context, s *system, scenario Scenario, mailboxes *sink) (Life, error) {
	awaitCalm(ctx)
	if err := scenario.Trouble.send(ctx, s.relays); err != nil {
		return Life{}, fmt.Errorf("queue backlog: %w", err)
	}
	stored := s.storedBytes()
	before := s.lookAtUsage()
	profiled := p.profile(ctx, s, scenario.Name)
	sent, err := scenario.run(ctx, s.targets, mailboxes)
	if err != nil {
		return Life{}, err
	}
	life := Life{
		Rate:    float64(scenario.Messages*scenario.Recipients) / sent.took.Seconds(),
		Latency: sent.latency,
		P99:     sent.p99,
		Stored:  float64(s.storedBytes()-stored) / float64(sent.bytes),
		Foreign: s.lookAtUsage().foreignSince(before).Seconds() / sent.took.Seconds(),
	}
	for _, pid := range s.pids() {
		life.Memory = max(life.Memory, memoryOf(pid))
	}
	if s.boundary != nil && scenario.Pause == 0 && scenario.Trouble == (Trouble{}) {
		if err := expireAllMail(ctx, s.boundary); err != nil {
			return Life{}, fmt.Errorf("expire mail: %w", err)
		}
	}
	after := s.lookAtUsage()
	profiled()
	life.CPU = (after.cpu - before.cpu) / time.Duration(scenario.Messages)
	life.Written = float64(after.written-before.written) / float64(sent.bytes)
	return life, nil
}

// storedBytes returns the size of the first member's stores, or 0 if the system is no boundary.
func (s *system) storedBytes() (bytes int64) {
	if s.boundary == nil {
		return 0
	}
	dir := s.boundary.Members[0].Dir
	return dirSize(dir) - dirSize(filepath.Join(dir, "mailraft.log"))
}

// expireAllMail shortens the times for which a boundary keeps mail, waits until it has none, and restores the defaults.
func expireAllMail(ctx context.Context, b *loopback.Boundary) error {
	ctx, cancel := context.WithTimeout(ctx, scenarioTime)
	defer cancel()
	// The shadow servers discard first, as they would have done during the real hold time. A message that they have not
	// discarded in time also waits for message-expiration-timeout.
	if _, err := b.CLI(ctx, "config", "set", "shadow-heartbeat-frequency=1s"); err != nil {
		return err
	}
	time.Sleep(time.Second)
	awaitCalm(ctx)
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

// startDeliveringBoundary starts three members that offer STARTTLS and deliver to mailboxes.
func startDeliveringBoundary(ctx context.Context, o loopback.Options, mailboxes *sink, trouble Trouble) (*system, error) {
	commands := [][]string{
		{"database", "copy", "set", "--address", mailboxes.addr(), "DB1", "a"},
		{"queue", "resume", "--all"},
	}
	var relays []string
	if trouble != (Trouble{}) {
		commands = append(commands, []string{"directory", "domain", "add", "*", "--next-hop", "mx:"},
			[]string{"directory", "domain", "add", throttlingDomain, "--next-hop", "smtp://" + mailboxes.l.Addr().String()})
		for range 3 {
			addr, err := fixedport.Addr()
			if err != nil {
				return nil, err
			}
			relays = append(relays, addr)
		}
	}
	files := fmt.Sprintf("[smtp]\ntls-cert = %q\ntls-key = %q\n", filepath.Join(o.Dir, "cert.pem"), filepath.Join(o.Dir, "key.pem"))
	o.Edit = func(member int, text string) string {
		if relays != nil {
			text += fmt.Sprintf(relayConfig, relays[member], closedPort)
		}
		return strings.Replace(text, "[smtp]\n", files, 1)
	}
	s, err := startBoundary(ctx, o)
	if err != nil {
		return nil, err
	}
	s.relays = relays
	for _, command := range commands {
		if _, err := s.boundary.CLI(ctx, command...); err != nil {
			s.stop()
			return nil, err
		}
	}
	return s, nil
}

const relayConfig = `
[[smtp.listener]]
listen = %q
role = "internal"
relay-networks = ["127.0.0.0/8"]

[deliver]
resolvers = ["127.0.0.1:%s"]
`

// writeCertificates creates dir with a certificate for each key: in cert.pem and key.pem, and for Postfix in chains.pem.
func writeCertificates(dir string, keys []Key) error {
	var certificates, privateKeys, chains []byte
	for _, key := range keys {
		words := []string{"req", "-x509", "-nodes", "-subj", "/CN=mx." + Domain, "-keyout", "-", "-newkey"}
		out, err := exec.Command("openssl", append(words, key...)...).Output()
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

// checkCheapKey returns an error if a system that has two certificates uses the one with RSA.
func checkCheapKey(ctx context.Context, target string) error {
	session, err := realMail.connect(ctx, target)
	if err != nil {
		return err
	}
	defer session.Close()
	if session.nc.(*tls.Conn).ConnectionState().PeerCertificates[0].PublicKeyAlgorithm == x509.RSA {
		return errors.New("server chose its RSA certificate over the faster alternative")
	}
	return nil
}

// LifeTable writes the results of Compare as a Markdown table. The ratio compares a system with the first one.
func LifeTable(w io.Writer, results [][]Lives) {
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
				cpu := l.median(func(run Life) float64 { return float64(run.CPU.Microseconds()) })
				cost = fmt.Sprintf("%.0f | %.1f", cpu, l.median(func(run Life) float64 { return run.Written }))
			}
			var all []float64
			for _, run := range l.Runs {
				all = append(all, l.result(run))
			}
			result := fmt.Sprintf(format, median(all), slices.Min(all), slices.Max(all))
			fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", title, l.System, result, ratio, cost)
		}
	}
}
