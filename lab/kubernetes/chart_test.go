//go:build e2e

package kubernetes

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/lab/internal/page"
)

const chart = "../../deploy/helm"

func TestChart(t *testing.T) {
	if _, err := exec.LookPath("helm"); err != nil {
		t.Skip("helm is not installed")
	}
	t.Run("Lint", testLint)
	t.Run("Refusals", testRefusals)
	t.Run("Guards", testGuards)
	t.Run("Logins", testLogins)
	t.Run("SmartHostSettings", testSmartHostSettings)
	t.Run("RelayGuide", testRelayGuide)
	t.Run("ApplicationRefusals", testApplicationRefusals)
	t.Run("ApplicationSettings", testApplicationSettings)
	t.Run("SigningHops", testSigningHops)
	t.Run("SecretFiles", testSecretFiles)
	t.Run("Restarts", testRestarts)
	t.Run("Platforms", testPlatforms)
	t.Run("TestPod", testTestPod)
	t.Run("Monitoring", testMonitoring)
}

// helm runs a command on the chart with a smart host and further values, given as YAML.
func helm(values string, args ...string) (string, error) {
	cmd := exec.Command("helm", append(args, chart, "--values", "-")...)
	if !strings.Contains(values, "smarthost:") {
		cmd.Args = append(cmd.Args, "--set", "smarthost.address=smtp://smtp.example.net:587")
	}
	cmd.Stdin = strings.NewReader(values)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func render(t *testing.T, values string) string {
	t.Helper()
	out, err := helm(values, "template", "relay", "--namespace", "mail")
	if err != nil {
		t.Fatalf("%s: %v\n%s", values, err, out)
	}
	return out
}

// renderedFile returns a file from the ConfigMap or Secret in the chart's output, or "" if there is none.
func renderedFile(out, kind, name string) string {
	m := regexp.MustCompile(`\nkind: ` + kind + `\n(?:.*\n)*?  ` + name + `: \|\n((?:    .*\n)+)`).FindStringSubmatch(out)
	if m == nil {
		return ""
	}
	return regexp.MustCompile(`(?m)^    `).ReplaceAllString(m[1], "")
}

func testLint(t *testing.T) {
	for _, values := range []string{
		"smarthost: {}",
		"{smarthost: {}, lmtp: {address: 'lmtp://mbx1:24', domains: [example.org]}, usersSecret: '', tlsSecret: ''}",
		`{monitoring: {podMonitor: true, rules: true, labels: {release: prometheus}}, podAnnotations: {a: b},
		  extraVolumes: [{name: a, emptyDir: {}}], extraVolumeMounts: [{name: a, mountPath: /a}],
		  networkPolicy: {smtpFrom: [{podSelector: {}}], metricsFrom: [{podSelector: {}}]},
		  service: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24]},
		  antiAffinity: preferred, priorityClassName: high, storage: {className: fast}}`,
	} {
		if out, err := helm(values, "lint", "--strict"); err != nil {
			t.Errorf("%s: %v\n%s", values, err, out)
		}
	}
}

func testRefusals(t *testing.T) {
	const (
		relay     = "relayNetworks: [10.1.2.0/24]\n"
		openRelay = "open relay"
		accepted  = ""
	)
	for values, want := range map[string]string{
		"replicas: 2":                         "replicas",
		"replica: 5":                          "replica",
		"smarthost: {address: 'example.net'}": "address",
		"rewriteSender: relay":                "rewriteSender",
		"smarthost: {}":                       "nowhere to deliver",
		"lmtp: {domains: [example.org]}":      "set together",
		"tlsSecret: ''":                       "needs tlsSecret",
		"extraConfig: 'log-level: debug'":     "not valid TOML",
		`extraConfig: cluster.witness = "a"`:  "witness",

		"smarthost: {address: 'smtp://a:25', oauth: {tokenURL: 'https://a/', clientID: b}}":         "needs tokenURL",
		"smarthost: {address: 'smtp://a:25', user: u, oauth: {tokenURL: 'http://a/', clientID: b}}": "tokenURL",

		"smarthost: {address: 'smtp://a:25', settings: {tls: 'off'}}":          "tls",
		"smarthost: {address: 'smtp://a:25', settings: {retryRejected: true}}": "retryRejected",

		"smarthost: {address: 'smtp://a:25', tls: may}":                               accepted,
		"smarthost: {address: 'smtp://a:25', tls: may, user: u}":                      "required or verified",
		"smarthost: {address: 'smtp://a:25', tls: 'off', clientCertSecret: c}":        "required or verified",
		"smarthost: {address: 'smtps://a:465', tls: may}":                             "required or verified",
		"smarthost: {address: 'smtp://a:25', tls: required, settings: {tls_name: b}}": "must be verified",
		"smarthost: {address: 'smtp://a:25', ca: ca.crt}":                             "BEGIN CERTIFICATE",
		"smarthost: {address: 'smtp://a:25', settings: {connection_max: 6}}":          "connection_max",
		"smarthost: {address: 'smtp://a:25', settings: {connections_max: 2}}":         "at least replicas",
		"smarthost: {address: 'smtp://a:25', settings: {rate: '10/sec'}}":             "rate",
		"smarthost: {address: 'smtp://a:25', settings: {retry_rejected: 'true'}}":     "retry_rejected",
		"smarthost: {address: 'smtp://a:25', settings: {fallback: 'smtp://a:25'}}":    "must differ",

		"settings: {domains: [{name: '*', kind: relay, next_hop: 'smtp://a:25'}]}": "settings.domains repeats *",
		"settings: {next_hops: [{address: 'smtp://smtp.example.net:587'}]}":        "settings.next_hops repeats",

		"containerPorts: {smtp: 2587}":               "must differ",
		"containerPorts: {submission: 8125}":         "must differ",
		"containerPorts: {smtp: 0}":                  "containerPorts",
		"extraEnv: [{name: POD_IP, value: a}]":       "can't set POD_IP",
		"extraEnv: [{name: A, value: 1}]":            "extraEnv",
		"extraEnv: {A: b}":                           "extraEnv",
		"podLabels: {mailraft/relay-networks: 'no'}": "podLabels can't set",

		"maintenance: true\nsmarthost: {address: 'smtp://a:25', settings: {connections_max: 2}}": accepted,

		"service: {type: LoadBalancer}":         accepted,
		relay:                                   accepted,
		relay + "service: {type: LoadBalancer}": openRelay,
		relay + "service: {type: NodePort}":     openRelay,

		relay + "service: {type: NodePort, preservesClientAddresses: true}":                                 accepted,
		relay + "service: {type: NodePort, preservesClientAddresses: true, externalTrafficPolicy: Cluster}": openRelay,

		"service: {type: NodePort}\nextraConfig: smtp.Relay-Networks = ['10.1.2.0/24']":                  openRelay,
		"service: {type: NodePort}\nextraConfig: smtp.relay-networks = ['10.1.2.0/24']":                  openRelay,
		"service: {type: NodePort}\nextraConfig: \"[[smtp.listener]]\\nrelay-networks=['10.1.2.0/24']\"": openRelay,
		"service: {type: NodePort}\nextraConfig: smtp.listener = [{relay-networks = ['10.1.2.0/24']}]":   openRelay,
	} {
		out, err := helm(values, "template", "relay")
		if (err == nil) != (want == accepted) || !strings.Contains(out, want) {
			t.Errorf("%s: got %v, want the error %q\n%.500s", values, err, want, out)
		}
	}
}

func testGuards(t *testing.T) {
	const isSafe = `mailraft/relay-networks: "false"`
	for _, tt := range []struct {
		values, text string
		count        int
	}{
		// An external Service only selects pods without relay networks.
		{"service: {type: LoadBalancer}", isSafe, 2},
		{"service: {type: ClusterIP}", isSafe, 1},
		{"relayNetworks: [10.1.2.0/24]", isSafe, 0},
		{"extraConfig: cluster.forbid-formation = true", "forbid-formation = true", 1},
		{"rewriteSender: ''", "rewrite-sender", 0},
		{"rewriteSender: relay@example.org", `rewrite-sender = "relay@example.org"`, 2},
		{"forbidFormation: false", "forbid-formation = false", 1},
		{"lmtp: {address: 'lmtp://mbx1:24', domains: [example.org]}", "any_mailbox", 0},
		{"lmtp: {address: 'lmtp://mbx1:24', domains: [example.org], verify: false}", "any_mailbox", 1},
	} {
		if n := strings.Count(render(t, tt.values), tt.text); n != tt.count {
			t.Errorf("%s: %q occurs %d times, want %d", tt.values, tt.text, n, tt.count)
		}
	}

	for _, name := range []string{"123", "a.b", strings.Repeat("a", 53)} {
		if out, err := helm("", "template", name); err == nil {
			t.Errorf("the release name %s was accepted:\n%.200s", name, out)
		}
	}
}

func testLogins(t *testing.T) {
	const (
		password   = `password-file = "/secrets/smarthost/password"`
		oauth      = `client-secret-file = "/secrets/smarthost/client-secret"`
		cert       = `tls-cert = "/secrets/client-cert/tls.crt"`
		secret     = `{name: smarthost, secret: {secretName: "mailraft-smarthost"`
		certSecret = `{name: client-cert, secret: {secretName: "relay-cert"`
		credential = `"credential": "smarthost"`
	)
	for values, want := range map[string][]string{
		"user: ''":                              nil,
		"user: u":                               {credential, password, secret},
		"clientCertSecret: relay-cert":          {credential, cert, certSecret},
		"clientCertSecret: relay-cert, user: u": {credential, cert, certSecret, password, secret},

		"user: u, oauth: {tokenURL: 'https://a/', clientID: b}": {credential, oauth, secret},
	} {
		out := render(t, "smarthost: {address: 'smtp://a:25', "+values+"}")
		for _, text := range []string{password, oauth, cert, secret, certSecret, credential} {
			if got := strings.Contains(out, text); got != slices.Contains(want, text) {
				t.Errorf("%s: contains %s: %t", values, text, got)
			}
		}
		if got := strings.Contains(out, "check-host-file = true"); got != (want != nil) {
			t.Errorf("%s: checks the Secret's host: %t", values, got)
		}
	}
}

// The schema must allow every setting of a next hop that has no value of its own.
func testSmartHostSettings(t *testing.T) {
	samples := map[string]string{
		"tls_name": "b.test", "ip_version": "4", "helo_name": "b.test", "rate": "25/1m", "fallback": "'smtp://b:25#spare'",
		"remove_headers": "[Received]", "add_headers": "['X-Stream: a b']", "dkim": "[]",
	}
	defaults := map[reflect.Kind]string{reflect.Bool: "true", reflect.Int: "3"}

	var settings []string
	for field := range reflect.TypeFor[api.NextHop]().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if !slices.Contains([]string{"address", "tls", "ca", "credential"}, name) {
			settings = append(settings, name+": "+cmp.Or(samples[name], defaults[field.Type.Kind()]))
		}
	}
	render(t, "smarthost: {address: 'smtp://a:25', settings: {"+strings.Join(settings, ", ")+"}}")
}

func testRelayGuide(t *testing.T) {
	out := render(t, page.Read(t, "queue/relay").Block("smarthost:"))
	for _, want := range []string{
		`"credential": "smarthost"`, `"tls": "verified"`, `"safety-net-hold-time": "1h"`,
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the output doesn't contain %s", want)
		}
	}
}

// Only the settings that members read at startup may restart the pods.
func testRestarts(t *testing.T) {
	checksum := regexp.MustCompile(`checksum/config: \w+`)
	original := checksum.FindString(render(t, ""))
	for values, restarts := range map[string]bool{
		"replicas: 5":           false,
		"forbidFormation: true": false,
		"settings: {parameters: {min-voters: '3'}}":      false,
		"smarthost: {address: 'smtp://example.com:587'}": false,
		"relayNetworks: [10.1.2.0/24]":                   true,
		"extraConfig: pressure.queue-high = 2000000":     true,
		"settings: {applications: [{name: a}]}":          false,
		"webhooks: {a: {url: 'http://a/', secret: s}}":   true,
	} {
		if changed := checksum.FindString(render(t, values)) != original; changed != restarts {
			t.Errorf("%s: restarts the pods: %t, want %t", values, changed, restarts)
		}
	}
}

func testPlatforms(t *testing.T) {
	const sysctl = "net.ipv4.ip_unprivileged_port_start"
	eks := page.Read(t, "queue/kubernetes").Block("containerPorts:")
	for _, tt := range []struct {
		values, text string
		count        int
	}{
		{values: "", text: "appProtocol: tcp", count: 3},
		{values: "podLabels: {sidecar.istio.io/inject: 'false'}", text: `sidecar.istio.io/inject: "false"`, count: 2},
		{values: "extraEnv: [{name: HTTPS_PROXY, value: 'http://proxy:3128'}]", text: "name: HTTPS_PROXY", count: 1},
		{values: "extraEnv: [{name: A, valueFrom: {secretKeyRef: {name: b, key: c}}}]", text: "secretKeyRef:", count: 1},
		{values: "podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}", text: "65532", count: 0},
		{values: "", text: sysctl, count: 0},
		{values: eks, text: `listen = ":25"`, count: 1},
		{values: eks, text: `listen = ":587"`, count: 1},
		{values: eks, text: "containerPort: 25}", count: 1},
		{values: eks, text: "containerPort: 587}", count: 1},
		{values: eks, text: sysctl + `","value":"25"`, count: 2},
		{values: eks + "podSecurityContext: null", text: sysctl, count: 2},
		{values: eks + "podSecurityContext: {sysctls: [{name: " + sysctl + ", value: '0'}]}", text: sysctl, count: 2},
		{values: eks + "podSecurityContext: {sysctls: [{name: a, value: b}]}", text: `"b"},{"name":"` + sysctl, count: 2},
	} {
		if n := strings.Count(render(t, tt.values), tt.text); n != tt.count {
			t.Errorf("%s: %q occurs %d times, want %d", tt.values, tt.text, n, tt.count)
		}
	}
}

// "helm test" must ask every member for exactly the settings file that it's given.
func testTestPod(t *testing.T) {
	out := render(t, "replicas: 5")
	file := renderedFile(out, "ConfigMap", "settings.json")
	if n := strings.Count(out, fmt.Sprintf("/configz?settings=%x\n", sha256.Sum256([]byte(file)))); n != 5 {
		t.Errorf("%d members are asked for the settings file, want 5", n)
	}

	if n := strings.Count(render(t, `extraConfig: settings-file = "/other/settings.json"`), "/configz\n"); n != 3 {
		t.Errorf("%d members are asked about their own settings file, want 3", n)
	}
}

func testMonitoring(t *testing.T) {
	if strings.Contains(render(t, ""), "monitoring.coreos.com") {
		t.Error("the default values need the Prometheus Operator")
	}

	rules, err := os.ReadFile("../../docs/monitoring/mailraft-alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	out := render(t, "monitoring: {podMonitor: true, rules: true}")
	indented := strings.ReplaceAll(strings.TrimSpace(string(rules)), "\n", "\n  ")
	for _, want := range []string{"kind: PodMonitor", "replacement: mailraft/mail/relay", "kind: PrometheusRule", "spec:\n  " + indented} {
		if !strings.Contains(out, want) {
			t.Errorf("the output doesn't contain %.100q", want)
		}
	}
}
