//go:build e2e

package kubernetes

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/build"
	"mailraft/lab/internal/page"
)

// A release is one scenario's handle on the installed chart. Whatever later
// scenarios need, such as values.yaml, is kept in dir.
type release struct {
	*testing.T
	*traffic
	guide *page.Page
	dir   string // the administrator's working directory
}

// try runs a shell script in the working directory, and returns its standard output.
func (r *release) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 6*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	var errs strings.Builder
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = r.dir, &errs, time.Second

	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.TrimSpace(script), err, out, &errs)
	}
	return strings.TrimSpace(string(out)), err
}

// sh is like try, but the script must succeed.
func (r *release) sh(script string) string {
	r.Helper()
	out, err := r.try(script)
	r.must(err)
	return out
}

// cli runs a mailraft command in the first pod.
func (r *release) cli(command string) string {
	r.Helper()
	return r.sh("kubectl exec mailraft-0 -- mailraft " + command)
}

// cluster runs the script that controls the nodes.
func (r *release) cluster(args string) {
	r.Helper()
	script, err := filepath.Abs("cluster")
	r.must(err)
	r.sh(script + " " + args)
}

func (r *release) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *release) read(name string) string {
	r.Helper()
	text, err := os.ReadFile(filepath.Join(r.dir, name))
	r.must(err)
	return string(text)
}

func (r *release) write(name, text string) {
	r.Helper()
	r.must(os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600))
}

// await retries check until it succeeds, for up to four minutes.
func (r *release) await(what string, check func() error) {
	r.Helper()
	deadline := time.Now().Add(4 * time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			r.Fatalf("timed out waiting until %s: %v", what, err)
		}
		time.Sleep(time.Second)
	}
}

// awaitOutput retries a script until its output contains want.
func (r *release) awaitOutput(script, want string) {
	r.Helper()
	r.await(fmt.Sprintf("%q prints %q", script, want), func() error {
		if out, err := r.try(script); !strings.Contains(out, want) {
			return fmt.Errorf("got %q (%v)", out, err)
		}
		return nil
	})
}

// topLevelValue matches a top-level YAML key and everything indented below it.
var topLevelValue = regexp.MustCompile(`(?m)^(\w+):.*\n(?: .*\n)*`)

// setValues adds or replaces top-level keys in values.yaml.
func (r *release) setValues(yaml string) {
	values := map[string]string{}
	for _, m := range topLevelValue.FindAllStringSubmatch(r.read("values.yaml")+yaml+"\n", -1) {
		values[m[1]] = m[0]
	}
	r.write("values.yaml", strings.Join(slices.Sorted(maps.Values(values)), ""))
}

// apply changes values.yaml and upgrades the release.
func (r *release) apply(yaml string) {
	r.Helper()
	r.setValues(yaml)
	r.sh(r.guide.Block("helm upgrade --install"))
}

// publish builds a version, loads its image on the nodes, and makes its chart the current one.
func (r *release) publish(version string, edits ...build.Edit) {
	r.Helper()
	r.sh("rm -f mailraft-*.tgz mailraft-*.tar")
	r.must(build.Packages(r.dir, version, "image chart", edits...))
	r.loadImage(version)
}

// loadImage loads the image in the working directory on the nodes.
func (r *release) loadImage(version string) {
	r.Helper()
	r.cluster("load mailraft-*.tar registry.example.org/mailraft:" + version)
}

// connect starts the mail servers, and points the clients at the Service.
func (r *release) connect() {
	r.Helper()
	cert, err := tls.X509KeyPair([]byte(r.read("tls.crt")), []byte(r.read("tls.key")))
	r.must(err)
	roots := x509.NewCertPool()
	roots.AddCert(cert.Leaf)
	r.clientTLS = &tls.Config{RootCAs: roots, ServerName: "mailraft.mail.svc"}
	r.password = r.read("app.password")
	r.smarthostPassword.Store(r.read("smarthost.password"))
	r.findService()

	for port, config := range map[string]*tls.Config{"587": {Certificates: []tls.Certificate{cert}}, "24": nil} {
		server, err := r.serve(port, config)
		r.must(err)
		r.Cleanup(func() { server.Close() })
	}
}

func (r *release) findService() {
	r.Helper()
	r.service = r.sh("kubectl get service mailraft -o jsonpath={.spec.clusterIP}")
}

// status returns the cluster's status as seen by a pod, whether or not it's healthy.
func (r *release) status(pod string) (st api.Status, err error) {
	out, err := r.try("kubectl exec " + pod + " -- mailraft status -o json")
	if json.Unmarshal([]byte(out), &st) != nil {
		return st, fmt.Errorf("no status from %s: %w", pod, err)
	}
	return st, nil
}

// checkHealthy returns an error unless there are exactly n pods, all of which
// are ready voters of a healthy cluster.
func (r *release) checkHealthy(n int) error {
	ready, err := r.try(`kubectl get pods -l app.kubernetes.io/name=mailraft -o jsonpath='{..conditions[?(@.type=="Ready")].status}'`)
	if err != nil || ready != strings.TrimSpace(strings.Repeat("True ", n)) {
		return fmt.Errorf("the pods' readiness is %q (%v)", ready, err)
	}
	st, err := r.status("mailraft-0")
	if err == nil && (api.HealthCode(st.Health) != api.Healthy || st.Boundary.Voters != n || st.Boundary.VotersUp != n) {
		return fmt.Errorf("%s with %d of %d voters up: %q", st.Health, st.Boundary.VotersUp, st.Boundary.Voters, st.Reasons)
	}
	return err
}

func (r *release) awaitHealthy(n int) {
	r.Helper()
	r.await(fmt.Sprint(n, " members are healthy"), func() error { return r.checkHealthy(n) })
}

// awaitAccepted waits until the steady traffic has had n more messages accepted.
func (r *release) awaitAccepted(n int) {
	r.Helper()
	want := r.count().accepted + n
	r.await("mail is accepted", func() error {
		if got := r.count(); got.accepted < want {
			return fmt.Errorf("%d of %d accepted, %d refused", got.accepted, want, len(got.refusals))
		}
		return nil
	})
}

// awaitDelivered waits until the queue is empty, after which no more copies can arrive.
func (r *release) awaitDelivered() {
	r.Helper()
	r.await("the queue is empty", func() error {
		st, err := r.status("mailraft-0")
		if err != nil || st.Queue.Messages == 0 {
			return err
		}
		_, err = r.try("kubectl exec mailraft-0 -- mailraft queue retry --all") // don't wait for the backoff
		return fmt.Errorf("%d messages are queued (retry: %v)", st.Queue.Messages, err)
	})
}

// awaitReplicated waits until a member has all the mail accepted so far.
func (r *release) awaitReplicated(pod string) {
	r.Helper()
	before, err := r.status(r.leader())
	r.must(err)
	r.await(pod+" has all mail", func() error {
		st, err := r.status(pod)
		isComplete := func(m api.MemberInfo) bool {
			return m.Name == pod && m.Progress != nil && m.Progress.CompleteIndex >= before.Index
		}
		if !slices.ContainsFunc(st.Members, isComplete) {
			return fmt.Errorf("it hasn't reached entry %d (%v)", before.Index, err)
		}
		return nil
	})
}

func (r *release) leader() string {
	r.Helper()
	st, err := r.status("mailraft-0")
	r.must(err)
	return st.Member.LeaderName
}

func (r *release) nodeOf(pod string) string {
	r.Helper()
	return r.sh("kubectl get pod " + pod + " -o jsonpath={.spec.nodeName}")
}

// containers identifies the running containers, so that a scenario can detect a restart.
func (r *release) containers(pods string) string {
	r.Helper()
	return r.sh("kubectl get pods " + pods + " -o jsonpath='{..containerStatuses[0].containerID}'")
}

// kill sends SIGKILL to the pods' members. Even "kubectl delete --force" would
// send SIGTERM first.
func (r *release) kill(pods ...string) {
	r.Helper()
	processes, err := filepath.Glob("/proc/[0-9]*")
	r.must(err)

	var pids []int
	for _, dir := range processes {
		// These fail if the process has exited.
		cgroup, _ := os.ReadFile(dir + "/cgroup")
		environment, _ := os.ReadFile(dir + "/environ")
		isPod := func(pod string) bool { return strings.Contains("\x00"+string(environment), "\x00POD_NAME="+pod+"\x00") }
		if strings.Contains(string(cgroup), "/mailraft-k8s/") && slices.ContainsFunc(pods, isPod) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	if len(pids) != len(pods) {
		r.Fatalf("found %d processes for %q", len(pids), pods)
	}

	r.allowRepeats(func() {
		for _, pid := range pids {
			r.must(syscall.Kill(pid, syscall.SIGKILL))
		}
		r.sh("kubectl get pods") // lets a delivery that's already on the wire arrive
	})
}

// deleteVolume follows the guide to give a pod an empty volume.
func (r *release) deleteVolume(pod string) {
	r.Helper()
	r.sh(strings.ReplaceAll(r.guide.Block("kubectl delete pvc"), "mailraft-1", pod))
}

// loseVolumes kills members and replaces their volumes.
func (r *release) loseVolumes(pods ...string) {
	r.Helper()
	// The claims stay until their pods are deleted. Doing this first leaves the
	// kubelet less time to restart a member.
	r.sh("kubectl delete pvc --wait=false data-" + strings.Join(pods, " data-"))
	r.kill(pods...)
	r.sh("kubectl delete pod --force " + strings.Join(pods, " "))
}

// logState shows what the pods were doing when a scenario failed.
func (r *release) logState() {
	out, _ := r.try(`set +e; exec 2>&1; kubectl get pods,pvc -o wide; kubectl events --types Warning | tail
		for pod in $(kubectl get pods -o name); do kubectl logs $pod | grep -vE 'INFO.*[.](smtp|deliver|admin):' | tail -n 15; done`)
	r.Log(out)
}
