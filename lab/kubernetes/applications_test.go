//go:build e2e

package kubernetes

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"

	"mailraft/lab/internal/page"

	"github.com/emersion/go-msgauth/dkim"
)

const webhookKey = "thirty-two bytes for the webhook"

// manageApplications applies the values in docs/queue/applications.md, tries
// them on every pod, and then removes them again.
func manageApplications(r *release) {
	guide := page.Read(r, "queue/applications")
	r.write("applications.yaml", guide.Block("webhooks:"))
	r.write("trust.yaml", "extraEnv: [{name: SSL_CERT_FILE, value: /secrets/tls/tls.crt}]") // the endpoint uses it too
	r.write("shop.webhook", "whsec_"+base64.StdEncoding.EncodeToString([]byte(webhookKey))+"\n")
	r.sh(`openssl genpkey -algorithm RSA -out dkim.pem
		kubectl patch secret mailraft-users --patch 'stringData: {shop: password, staging: password}'`)
	r.sh(guide.Block("kubectl create secret"))
	r.sh(strings.TrimSpace(r.guide.Block("helm upgrade --install")) + " --values applications.yaml,trust.yaml; helm test mailraft")

	record := strings.NewReplacer(`" "`, "", `"`, "").Replace(r.cli("config dkim-record"))
	for _, pod := range []string{"mailraft-0", "mailraft-1", "mailraft-2"} {
		r.sh("kubectl exec " + pod + " -- mailraft config check")
		out, err := r.swaks(pod, "staging", "app@staging.example.org", relayedRecipient)
		if err == nil || !strings.Contains(out, "550 5.7.1") {
			r.Errorf("%s didn't refuse staging's mail to a customer:\n%s", pod, out)
		}
		r.relay(pod, "staging", "app@staging.example.org", "tester@qa.example.org")
		r.checkSignedAndEdited(r.relay(pod, "shop", "shop@example.org", relayedRecipient), record)
	}

	r.loseEventsPod()
	if public := r.cli("directory export") + r.sh("kubectl get configmap,statefulset -o yaml"); strings.Contains(public, "/mail-events") {
		r.Errorf("the webhook's URL isn't secret:\n%s", public)
	}

	// The settings file no longer has the list at all, which must still remove its entries.
	r.apply("")
	r.sh("helm test mailraft")
	if settings := r.cli("directory export"); strings.Contains(settings, "staging") || strings.Contains(settings, "dkim") {
		r.Errorf("the settings weren't removed:\n%s", settings)
	}
}

// swaks submits a message to one pod, and returns the transcript. The subject is the pod and the user.
func (r *release) swaks(pod, user, sender, recipient string) (string, error) {
	r.write("message", fmt.Sprintf("Received: from build7.internal\r\nFrom: %s\r\nSubject: %s %s\r\n\r\n%s.", sender, pod, user, body))
	return r.try(fmt.Sprintf(`swaks --server "$(kubectl get pod %s -o jsonpath={.status.podIP}):2587" --tls --helo build7.internal \
		--auth PLAIN --auth-user %s --auth-password password --from %s --to %s --data @message -n`, pod, user, sender, recipient))
}

// relay submits a message, and returns it as the smart host received it.
func (r *release) relay(pod, user, sender, recipient string) (text string) {
	r.Helper()
	_, err := r.swaks(pod, user, sender, recipient)
	r.must(err)

	r.await("the smart host has the message", func() error {
		value, ok := r.texts.Load(pod + " " + user)
		if !ok {
			return fmt.Errorf("nothing arrived from %s through %s", user, pod)
		}
		text = value.(string)
		return nil
	})
	return text
}

func (r *release) checkSignedAndEdited(text, record string) {
	r.Helper()
	header, _, _ := strings.Cut(text, "\r\n\r\n")
	if strings.Contains(header, "build7.internal") || !strings.Contains(header, "X-SES-CONFIGURATION-SET: transactional") {
		r.Errorf("the header wasn't edited:\n%s", header)
	}

	lookup := func(name string) ([]string, error) { return []string{strings.TrimPrefix(record, name+". TXT ")}, nil }
	signatures, err := dkim.VerifyWithOptions(strings.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookup})
	if err != nil || len(signatures) != 1 || signatures[0].Err != nil || signatures[0].Domain != "example.org" {
		r.Errorf("the message doesn't have one valid signature for %s (%v):\n%s", record, err, header)
	}
}

// loseEventsPod destroys the pod that's retrying an event, along with its volume,
// and checks that the same event is still posted.
func (r *release) loseEventsPod() {
	type event struct{ id, body, podIP string }
	var deferred, stored atomic.Pointer[event]
	var isUp atomic.Bool
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		text, _ := io.ReadAll(req.Body) // if it's truncated, the signature won't match
		podIP, _, _ := net.SplitHostPort(req.RemoteAddr)
		e := &event{id: req.Header.Get("Webhook-Id"), body: string(text), podIP: podIP}
		mac := hmac.New(sha256.New, []byte(webhookKey))
		fmt.Fprintf(mac, "%s.%s.%s", e.id, req.Header.Get("Webhook-Timestamp"), text)

		switch {
		case req.URL.Path != "/mail-events" || req.Header.Get("Webhook-Signature") != "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)):
			w.WriteHeader(http.StatusUnauthorized)
		case isUp.Load():
			stored.Store(e)
		default:
			deferred.Store(e)
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})}
	l, err := net.Listen("tcp", net.JoinHostPort(serverAddress, "443"))
	r.must(err)
	go func() { _ = server.ServeTLS(l, filepath.Join(r.dir, "tls.crt"), filepath.Join(r.dir, "tls.key")) }() // a failure causes a timeout
	defer server.Close()

	awaitEvent := func(p *atomic.Pointer[event]) *event {
		r.await("a signed event is posted", func() error {
			if p.Load() != nil {
				return nil
			}
			out, err := r.try("kubectl exec mailraft-0 -- mailraft queue retry relay/webhook:shop")
			return fmt.Errorf("there is none; retry: %s (%v)", out, err)
		})
		return p.Load()
	}

	_, err = r.swaks("mailraft-1", "shop", "shop@example.org", unknownRecipient)
	r.must(err)
	first := awaitEvent(&deferred)
	r.loseVolumes(r.sh("kubectl get pod --field-selector status.podIP=" + first.podIP + " -o jsonpath={.items[0].metadata.name}"))

	isUp.Store(true)
	last := awaitEvent(&stored)
	if last.id != first.id || last.body != first.body || !strings.Contains(last.body, unknownRecipient) || last.podIP == first.podIP {
		r.Errorf("got the event %+v, want the failure %+v from another pod", last, first)
	}
	r.awaitHealthy(3)
}
