//go:build e2e

package kubernetes

import (
	"fmt"
	"strings"
)

// These scenarios change the values, often for the worse, and roll them back.

// rollBack follows the guide, and restores values.yaml.
func (r *release) rollBack(values string) {
	r.Helper()
	r.write("values.yaml", values)
	r.sh(r.guide.Block("helm rollback"))
}

// wantFailedTest runs "helm test" at once, and checks the reason for its failure.
func (r *release) wantFailedTest(reason string) {
	r.Helper()
	if _, err := r.try("helm test mailraft"); err == nil {
		r.Fatalf("helm test passed, although %s", reason)
	}
	if log := r.sh("kubectl logs mailraft-test; kubectl delete pod mailraft-test"); !strings.Contains(log, reason) {
		r.Errorf("the test's log doesn't say that %s:\n%s", reason, log)
	}
}

// rejectValues makes a typo in each file, which only "helm test" notices.
func rejectValues(r *release) {
	values := r.read("values.yaml")
	for typo, reason := range map[string]string{
		"settings: {parameters: {mesage-size-max: 25MB}}": "the settings file was rejected",
		`extraConfig: hostnme = "mail.example.org"`:       "the configuration file was rejected",
	} {
		r.apply(typo)
		r.wantFailedTest(reason)
		r.rollBack(values)
	}
}

// rollBackDomain adds an LMTP domain, which a rollback alone can't remove.
func rollBackDomain(r *release) {
	values := r.read("values.yaml")
	r.apply(r.guide.Block("lmtp:"))
	r.sh("helm test mailraft")

	r.write("values.yaml", values)
	r.sh("helm rollback mailraft --wait")
	r.wantFailedTest("the settings file has not been applied")
	r.cli("directory domain remove example.org --force")
	r.sh("helm test mailraft")
}

// resubmit needs the message that configure sent to the guide's recipient.
func resubmit(r *release) {
	r.sh(r.guide.Block("resubmit add"))
	r.awaitLMTP(1)
}

// changeProvider switches to another provider while mail is queued, and then
// rolls back, which leaves the new provider's password in the Secret.
func changeProvider(r *release) {
	const status, mismatch = "kubectl exec mailraft-0 -- mailraft status", "/secrets/smarthost/password is for another server"
	values, replaceSecret := r.read("values.yaml"), r.guide.Block("kubectl replace")
	r.isDown.Store(true)
	r.awaitAccepted(10)

	r.write("other.password", otherPassword)
	r.sh(strings.NewReplacer("smtp.example.net", otherProvider, "smarthost.password", "other.password").Replace(replaceSecret))
	r.awaitOutput(status, mismatch)
	r.apply(strings.Replace(values, "smtp.example.net", otherProvider, 1))
	r.isDown.Store(false)
	r.awaitDelivered()
	r.awaitHealthy(3) // nothing warns about the old next hop

	r.rollBack(values)
	r.awaitOutput(status, mismatch)
	r.awaitAccepted(25)
	if out, err := r.try(r.guide.Block("next-hop test")); err == nil {
		r.Errorf("the members logged in with the other provider's password:\n%s", out)
	}
	out, _ := r.try(status) // fails because the cluster is unhealthy
	r.Log(out)

	r.sh(replaceSecret)
	r.awaitDelivered()
	if r.leaks.Load() > 0 || r.otherLogins.Load() == 0 {
		r.Errorf("%d logins had the wrong provider's password, and %d to the new provider succeeded", r.leaks.Load(), r.otherLogins.Load())
	}
}

// usePlatformValues moves the members to ports 25 and 587, in a namespace that
// enforces the restricted Pod Security Standard.
func usePlatformValues(r *release) {
	r.apply(r.guide.Block("containerPorts:") + "extraEnv: [{name: TZ, value: UTC}]\npodLabels: {sidecar.istio.io/inject: 'false'}")
	r.sh("helm test mailraft")

	const pod = "kubectl get pod --selector sidecar.istio.io/inject=false -o jsonpath="
	if got := r.sh(pod + `'{..env[?(@.name=="TZ")].value}'`); got != "UTC UTC UTC" {
		r.Errorf("the labeled pods have the time zones %q", got)
	}
	for _, port := range []int{25, 587} {
		r.cli(fmt.Sprint("probe smtp://127.0.0.1:", port))
	}
}
