//go:build e2e

package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"mailraft/lab/internal/page"
	"mailraft/lab/internal/provider"
)

const (
	stagingClient   = "10.8.0.5"
	unknownCustomer = provider.UnknownUser + "@example.com"
	receiverAddr    = "127.0.0.1:8080" // as in the guide; the test has its own network namespace
)

// An applicationSite is a relay whose administrator follows docs/queue/applications.md.
type applicationSite struct {
	*relaySite
	manual    *page.Page
	publicKey string // for DKIM, in base64
	posts     []post // guarded by mu
}

// A post is a request that reached the shop's web server.
type post struct {
	header http.Header
	body   []byte
}

// TestApplicationsGuide runs the guide with swaks and Python's smtplib, and checks
// the signatures with dkimpy and the Standard Webhooks library.
func TestApplicationsGuide(t *testing.T) {
	t.Parallel()
	if exec.Command(debianPython, "-c", "import dkim").Run() != nil {
		t.Skip("the package python3-dkim is not installed")
	}
	if !runInNamespace(t) {
		return
	}
	s := &applicationSite{relaySite: newRelaySite(t)}
	began := time.Now()
	for _, stage := range []struct {
		name string
		run  func()
	}{
		{"installation", s.install},
		{"staging", s.restrictStaging},
		{"rate and suspension", s.holdStaging},
		{"header fields and DKIM", s.signMail},
		{"resubmission", s.resendMail},
		{"webhook and a killed member", s.postBounce},
		{"secret rotation", s.rotateSecret},
	} {
		t.Logf("%s: %s", time.Since(began).Round(time.Second), stage.name)
		stage.run()
	}

	// Nothing else has left, whether it was refused, deleted or a bounce.
	var got []string
	for _, d := range s.provider.Log().Deliveries {
		got = append(got, d.To)
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(s.sent))) {
		t.Errorf("the provider got mail for %q, want %q", got, s.sent)
	}
	s.manual.CheckComplete("With the Helm chart") // lab/kubernetes runs that section
}

// install sets up the relay, with two more listeners for clients that don't log in.
func (s *applicationSite) install() {
	const listener = "[[smtp.listener]]\nlisten = \":%d\"\nrole = \"internal\"\nrelay-networks = [\"10.0.0.0/8\"]\n"
	listeners := fmt.Sprintf(listener+listener+"rewrite-sender = \"relay@example.org\"\n", 25, 26)
	s.Replace("[cluster]\n", listeners+"[cluster]\n")
	s.installRelay()
	runCommand(s.t, "ip", "addr", "add", stagingClient+"/32", "dev", "lo")

	s.manual = page.Read(s.t, "queue/applications").Replace("-g mailraft", "-g root", "198.51.100.25", mailboxHost)
	s.follow("Declare an application")
}

// follow runs all the commands in a section.
func (s *applicationSite) follow(heading string) {
	s.t.Helper()
	s.at.run(strings.Join(s.manual.Section(heading), ""), nil)
}

// swaks sends a message through the first host without a login, and returns the dialogue.
func (s *applicationSite) swaks(client, port, from, to string) string {
	cmd := exec.Command("swaks", "--server", hostAddr(0), "--port", port, "--local-interface", client, "--timeout", "2m",
		"--from", from, "--to", to)
	out, _ := cmd.CombinedOutput() // the caller checks the replies, or the delivery
	return string(out)
}

func (s *applicationSite) sendAsStaging(to string) {
	s.t.Helper()
	if out := s.swaks(stagingClient, "25", "ci@staging.example.org", to); strings.Contains(out, "** ") {
		s.t.Fatalf("staging's mail was refused:\n%s", out)
	}
}

// sendAsShop returns the server's reply.
func (s *applicationSite) sendAsShop(h *guideHost, to string) string {
	return runCommand(s.t, debianPython, "testdata/shop.py", hostAddr(h.i), applicationPassword, to)
}

// awaitMail waits for another delivery to a recipient, and returns its text.
func (s *applicationSite) awaitMail(to string) (text string) {
	s.t.Helper()
	s.sent = append(s.sent, to)
	want := len(slices.DeleteFunc(slices.Clone(s.sent), func(other string) bool { return other != to }))
	retry(s.t, func() error {
		got := deliveriesTo(s.provider, to)
		if len(got) < want {
			return fmt.Errorf("%s has %d of %d messages\n%s", to, len(got), want, s.at.sh("mailraft status"))
		}
		text = got[want-1].Text
		return nil
	})
	return text
}

func (s *applicationSite) restrictStaging() {
	s.follow("Keep staging from mailing customers")
	for _, c := range []struct{ from, to, want string }{
		{"ci@staging.example.org", "customer@example.com", "550 5.7.1"},
		{"<>", "customer@example.com", "550 5.7.1"},
		{"ci@staging.example.org", "customer%example.com@qa.example.org", "550 5.7.1"},
		{"customer@example.com", provider.UnknownUser + "@qa.example.org", "553 5.7.1"}, // this would bounce to the customer
	} {
		if out := s.swaks(stagingClient, "25", c.from, c.to); !strings.Contains(out, "<** "+c.want) {
			s.t.Errorf("mail from %s to %s was not refused with %s:\n%s", c.from, c.to, c.want, out)
		}
	}
	s.sendAsStaging("tester@qa.example.org")
	s.awaitMail("tester@qa.example.org")
}

func (s *applicationSite) holdStaging() {
	// The guide's rate only lets this member send the first of these.
	s.follow("Limit the rate")
	for range 3 {
		s.sendAsStaging("flood@qa.example.org")
	}
	s.awaitMail("flood@qa.example.org")
	s.sendAsShop(s.hosts[0], "anna@example.com")
	s.awaitMail("anna@example.com")
	s.awaitOutput("mailraft queue list --by application", `staging 2 `)

	// Without the rate, only the suspension holds them, and the new message too.
	s.at.run(s.manual.Block("queue suspend"), nil)
	s.at.sh("mailraft directory application set staging --rate ''")
	s.sendAsStaging("flood@qa.example.org")
	s.sendAsShop(s.hosts[0], "ben@example.com")
	s.awaitMail("ben@example.com")
	s.awaitOutput("mailraft queue list --by application", `staging 3 `)

	s.at.run(s.manual.Block("queue resume"), nil)
	s.sendAsStaging("tester@qa.example.org")
	s.awaitMail("tester@qa.example.org")
}

// installSecret runs the block that generates a file, and then configures it on each host.
func (s *applicationSite) installSecret(file, generate, section string) {
	s.at.sh("cd " + s.files + "\n" + s.manual.Block(generate))
	install := s.manual.Block("-g root " + file)
	for _, h := range s.hosts {
		s.reconfigure(h, s.manual.Block(section), fmt.Sprintf("cd %s && cp %s/%s . && %s", h.dir, s.files, file, install))
	}
	s.awaitHealthy()
}

func (s *applicationSite) signMail() {
	s.follow("Remove and add header fields")
	s.installSecret("dkim.pem", "openssl genpkey", "[[deliver.dkim]]")
	record := strings.ReplaceAll(s.at.run(s.manual.Block("dkim-record"), nil), `" "`, "")
	key := regexp.MustCompile(`relay\._domainkey\.example\.org\. TXT "v=DKIM1; k=rsa; p=(\S+)"`).FindStringSubmatch(record)
	if key == nil {
		s.t.Fatalf("no DNS record in:\n%s", record)
	}
	s.publicKey = key[1]

	s.sendAsShop(s.at, "carla@example.com")
	s.checkShopMail(s.awaitMail("carla@example.com"))

	s.swaks(mailboxHost, "26", "root@printer.internal", "dirk@example.com")
	text := s.awaitMail("dirk@example.com")
	s.checkSignature(text)
	if !regexp.MustCompile(`(?m)^From: .*relay@example\.org`).MatchString(text) {
		s.t.Errorf("the sender was not rewritten:\n%s", text)
	}

	s.swaks(mailboxHost, "25", "shop@example.org", "emil@example.com")
	if text := s.awaitMail("emil@example.com"); strings.Contains(text, "DKIM-Signature") {
		s.t.Errorf("mail was signed for a client that may only relay:\n%s", text)
	}
}

func (s *applicationSite) checkSignature(text string) {
	s.t.Helper()
	cmd := exec.Command(debianPython, "testdata/verify.py", "relay", "example.org", s.publicKey)
	cmd.Stdin = strings.NewReader(text)
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Errorf("%v: %s", err, out)
	}
}

// checkShopMail checks that a message from shop.py was edited, folded and then signed.
func (s *applicationSite) checkShopMail(text string) {
	s.t.Helper()
	s.checkSignature(text)
	for pattern, want := range map[string]int{
		`(?m)^Received: by `: 1, `\.internal|10\.77\.`: 0,
		"SET: transactional": 1, "SET: marketing": 0,
		`[^\r\n]{999}`: 0, "item</td>": 200,
	} {
		if n := len(regexp.MustCompile(pattern).FindAllString(text, -1)); n != want {
			s.t.Errorf("%d matches for %s, want %d:\n%s", n, pattern, want, text)
		}
	}
}

// resendMail expects signatures even on the mail that was first sent without one.
func (s *applicationSite) resendMail() {
	s.awaitOutput("mailraft status", "The queue is empty")
	s.follow("Resend mail that the provider lost")
	for _, to := range []string{"anna@example.com", "ben@example.com", "carla@example.com"} {
		s.checkShopMail(s.awaitMail(to))
	}
	s.awaitOutput("mailraft status", "The queue is empty")
}

// postBounce kills the member that has an event, while the receiver is down.
func (s *applicationSite) postBounce() {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: receiverAddr})
	s.web.HandleFunc("POST shop.example.org/mail-events", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a truncated event won't verify
		s.mu.Lock()
		s.posts = append(s.posts, post{header: r.Header.Clone(), body: body})
		s.mu.Unlock()
		r.Body = io.NopCloser(bytes.NewReader(body))
		proxy.ServeHTTP(w, r)
	})
	s.installSecret("shop.webhook", "openssl rand", "[deliver.webhook.shop]")

	victim := s.hosts[0]
	victim.run(s.manual.Block("--webhook shop"), nil)
	reply := s.sendAsShop(victim, unknownCustomer)
	s.awaitOutput("mailraft queue list --by error", "the webhook returned HTTP status")
	s.sendAsShop(victim, "fatima@example.com") // mail doesn't wait for the webhook
	s.awaitMail("fatima@example.com")
	s.awaitOutput("mailraft message list -o id | wc -l", "^1$")
	s.awaitOutput("mailraft queue list --by member", "mx1 1 ")
	first := s.lastPost()

	s.at.sh("mailraft config set shadow-resubmit-time-span=10s") // for a quicker takeover
	victim.killService()
	s.at = s.hosts[1]
	s.startReceiver()
	s.awaitEvent(first.header.Get("Webhook-Id"))
	s.awaitOutput("mailraft status", "2 of 3 voters up", "The queue is empty")

	last := s.lastPost()
	if !bytes.Equal(last.body, first.body) {
		s.t.Errorf("the event changed from %s to %s", first.body, last.body)
	}
	s.must(verifyPost(last, s.files+"/shop.webhook"))
	s.checkEvent(last.body, reply)
	s.checkForgeries(last)
}

func (s *applicationSite) lastPost() post {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.posts[len(s.posts)-1]
}

// verifyPost checks p's signature with the specification's library.
func verifyPost(p post, secretFile string) error {
	secret, err := os.ReadFile(secretFile)
	if err != nil {
		return err
	}
	verifier, err := standardwebhooks.NewWebhook(strings.TrimSpace(string(secret)))
	if err != nil {
		return err
	}
	return verifier.Verify(p.body, p.header)
}

// startReceiver runs the guide's receiver until the test ends.
func (s *applicationSite) startReceiver() {
	writeText(s.t, s.files+"/receiver.py", s.manual.Block("class Receiver"), 0o644)
	cmd := exec.CommandContext(s.t.Context(), "sh", "-c", "exec "+debianPython+" receiver.py shop.webhook > receiver.log 2>&1")
	cmd.Dir = s.files
	s.must(cmd.Start())
	s.t.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
}

// awaitEvent follows "Retry stuck events" until the receiver has printed an event.
func (s *applicationSite) awaitEvent(id string) {
	s.t.Helper()
	s.awaitOutput("set +e\n"+s.manual.Block("queue retry")+"cat "+s.files+"/receiver.log", id+" "+unknownCustomer+" failed 5.1.1")
}

// checkEvent compares an event with the guide's example. reply is the 250 for its message.
func (s *applicationSite) checkEvent(body []byte, reply string) {
	var got, want struct {
		Type      string
		Timestamp time.Time
		Data      map[string]any
	}
	s.must(json.Unmarshal(body, &got))
	s.must(json.Unmarshal([]byte(s.manual.Block("message.failed")), &want))

	want.Data["id"] = regexp.MustCompile(`\w{24}`).FindString(reply)
	if got.Type != want.Type || got.Timestamp.IsZero() || !reflect.DeepEqual(got.Data, want.Data) {
		s.t.Errorf("got the event %s, want one like %v", body, want)
	}
}

// checkForgeries checks that the receiver refuses altered and outdated copies of p.
func (s *applicationSite) checkForgeries(p post) {
	signer, err := standardwebhooks.NewWebhook(strings.TrimSpace(s.at.sh("cat " + s.files + "/shop.webhook")))
	s.must(err)
	anHourAgo := time.Now().Add(-time.Hour)
	outdated, err := signer.Sign(p.header.Get("Webhook-Id"), anHourAgo, p.body)
	s.must(err)

	for _, change := range []http.Header{
		{"Webhook-Id": {"another"}},
		{"Webhook-Signature": nil},
		{"Webhook-Timestamp": {"now"}},
		{"Webhook-Timestamp": {fmt.Sprint(anHourAgo.Unix())}, "Webhook-Signature": {outdated}},
	} {
		req, err := http.NewRequest(http.MethodPost, "http://"+receiverAddr, bytes.NewReader(p.body))
		s.must(err)
		req.Header = p.header.Clone()
		maps.Copy(req.Header, change)

		resp, err := http.DefaultClient.Do(req)
		s.must(err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusUnauthorized {
			s.t.Errorf("with %v, the receiver replied %s", change, resp.Status)
		}
	}
}

// rotateSecret adds a second secret, while the receiver still has the first.
func (s *applicationSite) rotateSecret() {
	for _, h := range s.hosts {
		h.sh(fmt.Sprintf("cd %s\ntest -e new.webhook || %scat new.webhook >> /etc/mailraft/shop.webhook",
			s.files, strings.Replace(s.manual.Block("openssl rand"), "shop.webhook", "new.webhook", 1)))
	}
	id := regexp.MustCompile(`\w{24}`).FindString(s.sendAsShop(s.at, unknownCustomer))
	retry(s.t, func() error {
		if !bytes.Contains(s.lastPost().body, []byte(id)) {
			return fmt.Errorf("no event about %s", id)
		}
		return nil
	})

	p := s.lastPost()
	s.must(verifyPost(p, s.files+"/new.webhook"))
	s.awaitEvent(p.header.Get("Webhook-Id"))
}
