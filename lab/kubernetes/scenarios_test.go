//go:build e2e

package kubernetes

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"mailraft/lab/internal/build"
	"mailraft/lab/internal/page"

	"github.com/emersion/go-smtp"
)

// A scenario must lose no mail, and may only repeat deliveries that were in
// flight at a kill.
type scenario struct {
	name      string
	prepare   func(*release) // optional; runs before any mail is sent
	run       func(*release)
	isQuiet   bool // it sends its own mail, instead of running under steady mail
	mayRefuse bool
}

var scenarios = []scenario{
	{name: "LastRelease", prepare: installLastRelease, run: upgradeLastRelease},
	{name: "Install", prepare: install, run: checkInstallation},
	{name: "OnlyLMTP", run: installForLMTP},
	{name: "Console", run: useConsole},
	{name: "RelayGuide", run: followRelayGuide, isQuiet: true},
	{name: "Applications", run: manageApplications, mayRefuse: true},
	{name: "RollBackDomain", run: rollBackDomain},
	{name: "Configure", run: configure},
	{name: "Resubmit", run: resubmit},
	{name: "RejectedValues", run: rejectValues},
	{name: "WrongSmartHost", run: correctSmartHost},
	{name: "ChangeSecrets", run: changeSecrets},
	{name: "ChangeProvider", run: changeProvider},
	{name: "PlatformValues", run: usePlatformValues},
	{name: "RollingRestart", run: restart},
	{name: "Upgrade", prepare: func(r *release) { r.publish(nextVersion, build.NextRelease...) }, run: upgrade},
	{name: "DrainNode", run: drainNode},
	{name: "Scale", run: scale},
	{name: "LeaderKilled", run: killLeader, mayRefuse: true},
	{name: "AllKilled", run: killAll, mayRefuse: true},
	{name: "LostVolume", run: loseVolume, mayRefuse: true},
	{name: "NodeReboot", run: rebootNode, mayRefuse: true},
	{name: "LostNode", run: loseNode, mayRefuse: true},
	{name: "Reinstall", run: reinstall, isQuiet: true},
	{name: "LostTwoVolumes", run: loseTwoVolumes, isQuiet: true},
	{name: "Restore", run: restore, isQuiet: true},
	{name: "LargeQueue", prepare: func(r *release) { r.apply(r.guide.Block("extraConfig:")) }, run: queueMany, mayRefuse: true},
}

const firstVersion, nextVersion = "0.1.0", "0.2.0"

func TestScenarios(t *testing.T) {
	if os.Getenv("K8S_DIR") == "" {
		t.Skip(`needs a cluster; run "make kubernetes"`)
	}
	guide := page.Read(t, "queue/kubernetes")
	dir := filepath.Join(os.Getenv("K8S_DIR"), "state", "work")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}

	var results []string
	started := 0
	for _, s := range scenarios {
		r := &release{traffic: new(traffic), guide: guide, dir: dir}
		passed := t.Run(s.name, func(t *testing.T) {
			r.T = t
			started++
			n := r.runScenario(s)
			results = append(results, fmt.Sprintf("| %s | %d | %d | %d | %d |",
				s.name, n.accepted+len(n.refusals), n.lost, n.duplicated, len(n.refusals)))
		})
		if !passed && r.checkHealthy(3) != nil {
			break // the remaining scenarios would only time out
		}
	}

	t.Log("\n| Scenario | Sent | Lost | Duplicated | Refused |\n" + strings.Join(results, "\n"))
	if started == len(scenarios) {
		guide.CheckComplete("")
	}
}

func (r *release) runScenario(s scenario) tally {
	defer func() {
		if r.Failed() {
			r.logState()
		}
	}()
	if s.prepare != nil {
		s.prepare(r)
	}
	r.connect()
	r.awaitHealthy(3)

	if s.isQuiet {
		s.run(r)
		r.awaitHealthy(3)
		r.sendBatch(100)
	} else {
		stop := r.sendSteadily()
		defer stop()
		r.awaitAccepted(10)
		s.run(r)
		r.awaitHealthy(3)
		r.awaitAccepted(10)
		stop()
	}
	r.isDown.Store(false)
	r.awaitDelivered()

	n := r.count()
	if n.lost > 0 || n.unexplained > 0 {
		r.Errorf("%d messages were lost, and %d were duplicated without being in flight at a kill", n.lost, n.unexplained)
	}
	if len(n.refusals) > 0 && !s.mayRefuse {
		r.Errorf("%d messages were refused, starting with:\n%v", len(n.refusals), errors.Join(n.refusals[:min(len(n.refusals), 10)]...))
	}
	return n
}

// prepareNamespace follows the guide up to the installation. It first removes any
// earlier release, along with its Secrets and volumes.
func (r *release) prepareNamespace() {
	r.sh("kubectl delete namespace mail --ignore-not-found")
	r.sh(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt -subj /CN=test \
			-addext subjectAltName=DNS:smtp.example.net,DNS:other.example.net,DNS:shop.example.org,DNS:mailraft.mail.svc`)
	r.write("app.password", "the application's password")
	r.write("smarthost.password", "the smart host's password")

	r.sh(r.guide.Block("kubectl create namespace"))
	r.sh(r.guide.Block("kubectl create secret"))
	r.write("values.yaml", r.guide.Block("smarthost:")+fmt.Sprintf("  ca: %q\n", r.read("tls.crt")))
}

func install(r *release) {
	r.publish(firstVersion)
	r.prepareNamespace()

	// Start with an installation whose pods can't run, and correct it.
	const mistake = " --timeout 15s --set image.tag=missing,image.pullPolicy=Never"
	if _, err := r.try(strings.TrimSpace(r.guide.Block("helm upgrade --install")) + mistake); err == nil {
		r.Fatal("the installation succeeded without an image")
	}
	r.sh(r.guide.Block("values.yaml\nkubectl delete pod"))

	r.apply("")
	r.apply(r.guide.Block("forbidFormation:"))
}

func checkInstallation(r *release) {
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft check", "MAILRAFT OK")
	r.sh(r.guide.Block("helm test"))

	st, err := r.status("mailraft-0")
	r.must(err)
	sites := map[string]bool{}
	for _, m := range st.Members {
		sites[m.Site] = true
	}
	if len(sites) != 3 {
		r.Errorf("the members' sites are %v, want three zones", sites)
	}
	r.awaitOutput("curl -sS http://$(kubectl get pod mailraft-0 -o jsonpath={.status.podIP}):8125/metrics", "mailraft_health")

	// Nobody may relay without the password.
	c, err := r.startTLS()
	r.must(err)
	defer c.Close()
	_, err = submit(c, relayedRecipient)
	r.wantRejection("port 587 without a login", err)
	_, err = r.sendToPort25(relayedRecipient)
	r.wantRejection("port 25", err)
	_, err = r.loginAs("app", "wrong")
	r.wantRejection("a wrong password", err)
}

func (r *release) wantRejection(what string, err error) {
	r.Helper()
	if reply, ok := errors.AsType[*smtp.SMTPError](err); !ok || reply.Code < 500 {
		r.Errorf("%s: got %v, want a permanent rejection", what, err)
	}
}

// installForLMTP installs a second release, which has no smart host, users or TLS.
func installForLMTP(r *release) {
	r.write("lmtp.yaml", r.guide.Block("lmtp:"))
	r.sh(`openssl rand -hex 32 | kubectl create secret generic inbound-join --from-file secret=/dev/stdin
		helm install inbound mailraft-*.tgz --values lmtp.yaml --wait \
			--set image.repository=registry.example.org/mailraft,joinSecret=inbound-join,usersSecret=,tlsSecret=
		helm test inbound`)

	inbound := &traffic{service: r.sh("kubectl get service inbound -o jsonpath={.spec.clusterIP}")}
	for range 20 {
		r.record(inbound.sendToPort25("anna@example.org"))
	}
	r.awaitLMTP(20)
	r.sh("helm uninstall inbound --cascade foreground --wait; kubectl delete pvc data-inbound-{0,1,2}; kubectl delete secret inbound-join")
}

func (r *release) awaitLMTP(want int) {
	r.Helper()
	r.await("mail has arrived over LMTP", func() error {
		if got := r.count().viaLMTP; got != want {
			return fmt.Errorf("got %d messages, want %d", got, want)
		}
		return nil
	})
}

func useConsole(r *release) {
	forward, console, _ := strings.Cut(r.guide.Block("kubectl port-forward"), "\n")
	r.startInTerminal(forward, regexp.MustCompile(`Forwarding from`))
	url := r.startInTerminal(console, regexp.MustCompile(`http://\S+`))

	// The URL logs us in, and returns a link to the overview.
	const browse = "curl -fsS --cookie cookies --cookie-jar cookies "
	_, link, _ := strings.Cut(r.sh(browse+"'"+url+"'"), `href="`)
	path, _, _ := strings.Cut(link, `"`)
	if html := r.sh(browse + "http://127.0.0.1:8026" + path); !strings.Contains(html, "mailraft-2") {
		r.Errorf("the console doesn't list the members:\n%s", html)
	}
}

// startInTerminal starts a command and returns the first match of want in its
// output. It presses Ctrl-C when the scenario ends.
func (r *release) startInTerminal(command string, want *regexp.Regexp) string {
	r.Helper()
	cmd := exec.Command("timeout", "5m", "script", "--quiet", "--flush", "--command", command, "/dev/null")
	keyboard, err := cmd.StdinPipe()
	r.must(err)
	screen, err := cmd.StdoutPipe()
	r.must(err)
	r.must(cmd.Start())
	r.Cleanup(func() {
		_, _ = io.WriteString(keyboard, "\x03") // fails if the command has exited
		_ = cmd.Wait()
	})

	for lines := bufio.NewScanner(screen); lines.Scan(); {
		if match := want.FindString(lines.Text()); match != "" {
			return match
		}
		r.Log(lines.Text())
	}
	r.Fatalf("%s didn't print %s", command, want)
	return ""
}

// followRelayGuide applies the values in docs/queue/relay.md, and has the
// smart host reject mail until it's held. Then it restores the previous values.
func followRelayGuide(r *release) {
	guide := page.Read(r, "queue/relay")
	values := r.read("values.yaml")
	r.apply(strings.Replace(guide.Block("smarthost:"), "smarthost:\n", fmt.Sprintf("smarthost:\n  ca: %q\n", r.read("tls.crt")), 1))

	r.isOverQuota.Store(true)
	for range 6 {
		r.send(relayedRecipient)
	}
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft status", "6 messages are held")
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft check", "is rejecting all mail")
	r.sh(guide.Block("kubectl exec"))

	r.isOverQuota.Store(false)
	r.sh("kubectl exec mailraft-0 -- " + guide.Block("queue retry"))
	r.write("values.yaml", values)
	r.apply("")
}

// configure applies all of the guide's optional values in one rolling update.
func configure(r *release) {
	r.apply(r.guide.Block("lmtp:") + r.guide.Block("relayNetworks:") + r.guide.Block("extraConfig:"))
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft config show | grep message-size-max", "25")
	if domains := r.cli("directory domain list"); !strings.Contains(domains, "example.org") {
		r.Fatalf("the LMTP domain is missing:\n%s", domains)
	}

	r.record(r.sendToPort25(relayedRecipient))
	r.record(r.sendToPort25("anna@example.org"))
	r.send("ben@example.org")
	_, err := r.sendToPort25("nobody@example.org")
	r.wantRejection("an unknown user", err)
	r.awaitLMTP(2)
}

// correctSmartHost queues mail for a mistyped port, and then corrects it.
func correctSmartHost(r *release) {
	defer r.checkNoRestarts()()
	values := r.read("values.yaml")
	r.apply(strings.Replace(values, "example.net:587", "example.net:588", 1))
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft queue list", "example.net:588")
	r.awaitAccepted(10)

	r.apply(values)
	r.awaitOutput("kubectl exec mailraft-0 -- mailraft directory domain list", "example.net:587")
}

// checkNoRestarts returns a function that fails the scenario if any of the
// first three members has restarted since.
func (r *release) checkNoRestarts() func() {
	before := r.containers("mailraft-{0,1,2}")
	return func() {
		if r.containers("mailraft-{0,1,2}") != before {
			r.Error("a member was restarted")
		}
	}
}

// changeSecrets changes the smart host's password and the join secret, and adds
// a user. Later scenarios depend on the new join secret.
func changeSecrets(r *release) {
	defer r.checkNoRestarts()()
	password := r.sh("openssl rand -hex 8 | tr -d '\\n' | tee smarthost.password")
	r.smarthostPassword.Store(password)
	r.write("app2.password", password)
	r.sh(r.guide.Block("kubectl replace"))
	r.sh(r.guide.Block("kubectl patch secret"))
	r.sh(`kubectl patch secret mailraft-join --patch "stringData: {secret: '$(openssl rand -hex 32)'}"`)

	r.await("the new user can log in", func() error {
		c, err := r.loginAs("app2", password)
		if err == nil {
			c.Close()
		}
		return err
	})
	r.awaitAccepted(50)
	r.await("every member can log in", func() error {
		_, err := r.try(r.guide.Block("next-hop test"))
		return err
	})
}

func restart(r *release) {
	before := strings.Fields(r.containers("mailraft-{0,1,2}"))
	r.sh(r.guide.Block("kubectl rollout restart"))
	after := r.containers("mailraft-{0,1,2}")
	for _, id := range before {
		if strings.Contains(after, id) {
			r.Errorf("container %s wasn't restarted", id)
		}
	}
}

// upgrade installs a build with a newer log format, and switches to that format.
func upgrade(r *release) {
	r.apply("")
	r.checkVersions(nextVersion)
	r.cli("boundary finish-upgrade")
}

func drainNode(r *release) {
	first, second := r.nodeOf("mailraft-1"), r.nodeOf("mailraft-2")
	r.sh("kubectl drain " + first)
	if out, _ := r.try("kubectl drain --timeout 4s " + second + " 2>&1"); !strings.Contains(out, "disruption budget") {
		r.Errorf("the second eviction wasn't refused: %s", out)
	}
	if _, err := r.try("helm test mailraft"); err == nil {
		r.Error("helm test passed with a member missing")
	}
	r.sh("kubectl delete pod mailraft-test; kubectl uncordon " + first + " " + second)
}

// scale goes to five members and back twice, so that the second time meets the
// removed members' volumes. It ends with the names readmitted.
func scale(r *release) {
	defer r.checkNoRestarts()()
	for range 2 {
		r.apply(r.guide.Block("replicas: 5"))
		r.awaitHealthy(5)
		r.awaitAccepted(10)

		for _, pod := range []string{"mailraft-4", "mailraft-3"} {
			remove, list, _ := strings.Cut(r.guide.Block("boundary remove"), "\n")
			r.sh(strings.Replace(remove, "mailraft-4", pod, 1))
			r.await(pod+" is removed", func() error {
				if out, err := r.try(list); err != nil || strings.Contains(out, pod) {
					return fmt.Errorf("%s (%v)", out, err)
				}
				return nil
			})
		}
		r.apply("replicas: 3")
		r.awaitHealthy(3)
		r.sh(r.guide.Block("boundary readmit"))
	}
}

func killLeader(r *release) {
	leader := r.leader()
	r.kill(leader)
	r.sh("kubectl delete pod --force " + leader)
}

// killAll brings every member back with a new IP address.
func killAll(r *release) {
	r.kill("mailraft-0", "mailraft-1", "mailraft-2")
	r.sh("kubectl delete pod --force mailraft-{0,1,2}")
}

// loseVolume wipes the member that founded the cluster, while mail is queued.
func loseVolume(r *release) {
	r.isDown.Store(true)
	r.awaitAccepted(25)
	r.loseVolumes("mailraft-0")
}

// powerOff cuts the power to the leader's node, and waits until Kubernetes notices.
func (r *release) powerOff() (pod, node string) {
	pod = r.leader()
	node = r.nodeOf(pod)
	r.allowRepeats(func() { r.cluster("off " + node) })
	r.sh("kubectl wait --for condition=Ready=Unknown --timeout 3m node/" + node)
	r.awaitAccepted(10)
	return pod, node
}

func rebootNode(r *release) {
	_, node := r.powerOff()
	r.cluster("on " + node)
}

// loseNode loses a node and its volume for good, while mail is queued.
func loseNode(r *release) {
	r.isDown.Store(true)
	r.awaitAccepted(25)
	pod, node := r.powerOff()
	r.sh(strings.Replace(r.guide.Block("kubectl delete node"), "node2", node, 1))
	r.deleteVolume(pod)
	r.awaitHealthy(3)
	r.cluster("on " + node) // it registers as a new node
}

// queueMail queues 100 messages, which stay queued until the scenario ends.
func (r *release) queueMail() {
	r.isDown.Store(true)
	r.sendBatch(100)
}

func reinstall(r *release) {
	r.queueMail()
	r.sh("helm uninstall mailraft --cascade foreground --wait")
	r.apply("")
	r.findService()
}

func loseTwoVolumes(r *release) {
	r.queueMail()
	// A message that hasn't reached the survivor yet would be lost by design.
	r.awaitReplicated("mailraft-2")
	r.loseVolumes("mailraft-0", "mailraft-1")
	r.checkWaiting("mailraft-0", "mailraft-1")

	r.sh(r.guide.Block("maintenance=true"))
	r.sh(r.guide.Block("boundary recover"))
	r.sh(r.guide.Block("maintenance=false"))
}

// checkWaiting verifies that pods with empty volumes run, but don't form a cluster.
func (r *release) checkWaiting(pods ...string) {
	r.Helper()
	for _, pod := range pods {
		r.awaitOutput("kubectl exec "+pod+" -- mailraft probe http://127.0.0.1:8125/livez", ": ok")
	}
	if out, err := r.try("kubectl wait --for condition=Ready --timeout 15s pod/" + pods[0]); err == nil {
		r.Fatalf("a cluster was formed: %s", out)
	}
}

func restore(r *release) {
	r.queueMail()
	r.sh(r.guide.Block("snapshot save"))
	r.loseVolumes("mailraft-0", "mailraft-1", "mailraft-2")
	r.checkWaiting("mailraft-0", "mailraft-1", "mailraft-2")

	r.sh(r.guide.Block("maintenance=true"))
	r.sh(r.guide.Block("snapshot restore"))
	r.sh(r.guide.Block("kubectl delete secret"))
	r.sh(r.guide.Block("maintenance=false"))
	r.sh(r.guide.Block("queue resume"))
}

// queueMany restarts every member and replaces a volume while 10,000 messages are queued.
func queueMany(r *release) {
	const size = 10_000
	r.isDown.Store(true)
	r.sendBatch(size)
	restart(r)
	if refusals := r.count().refusals; len(refusals) > 0 {
		r.Errorf("%d messages were refused before the volume was lost, starting with: %v", len(refusals), refusals[0])
	}
	if st, err := r.status("mailraft-0"); err != nil || st.Queue.Messages < size {
		r.Errorf("%d messages are queued, want at least %d (%v)", st.Queue.Messages, size, err)
	}

	r.loseVolumes(r.leader())
}
