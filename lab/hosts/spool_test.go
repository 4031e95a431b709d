//go:build e2e

package hosts

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"mailraft/admin/api"
	"mailraft/lab/internal/page"
)

// In these tests, a server fails with many kinds of mail in its Postfix queue.
// Every final recipient must get the message exactly once, with a valid DKIM
// signature, whether the server returns after the takeover or is lost for good.
func TestSpoolIsTakenOverOnDebian12(t *testing.T) {
	loseSpool(t, "bookworm", (*spoolSite).awaitAutomaticTakeover)
}
func TestSpoolOnDebian13(t *testing.T) { loseSpool(t, "trixie", (*spoolSite).replaceLostServer) }

func loseSpool(t *testing.T, release string, giveUp func(*spoolSite)) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := newSpoolSite(t)
	s.install(packages + "/this")
	s.step("no takeover from a running server", s.disturbRunningServer)
	s.step("return after a takeover", s.returnAfterTakeover)
	s.step("spam on a connected server", s.deleteSpam)
	s.step("spam on a disconnected server", s.holdSpamOfDisconnectedServer)
	s.loseForGood(giveUp)
}

// spoolSite is a site with DKIM, a content filter and a relay host.
type spoolSite struct {
	*site
	relay *relay
}

// queuedMessages is the number of messages that fillQueue leaves in Postfix.
const queuedMessages = 5

func newSpoolSite(t *testing.T) *spoolSite { return &spoolSite{site: newSite(t), relay: startRelay(t)} }

func (s *spoolSite) install(packages string) {
	script, err := os.ReadFile("testdata/spool.sh")
	if err != nil {
		s.t.Fatal(err)
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		s.t.Fatal(err)
	}

	keyFile := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})

	s.build()
	for _, host := range s.mailboxHosts() {
		s.installPackages(host, "opendkim")
		s.writeFile(host, "/etc/dkim.key", string(keyFile))
		debianHosts(s.t, string(script), "run", host, "--", "sh")
	}
	copyPackage(s.t, packages, allHosts...)
	s.followInstallGuide()
}

// fillQueue leaves mail in host1's Postfix queue. Every subject and external
// address contains tag.
func (s *spoolSite) fillQueue(tag string) {
	s.relay.setOpen(false)
	s.typeCommand("host1", fmt.Sprintf(`touch /run/slow-filter && sqlite3 /etc/mail.db "insert into aliases values
		('%[1]s@example.org', 'bert@example.org'), ('%[1]s@example.org', 'done-%[1]s@example.net'),
		('%[1]s@example.org', 'later-alias-%[1]s@example.net')"`, tag))

	send := func(port int, to string) (id string) {
		const command = "swaks --server host1:%d --timeout 120 --from anna@example.org --to %s --header 'Subject: %s.'"
		_, id, _ = strings.Cut(s.typeCommand("client", fmt.Sprintf(command, port, strings.ReplaceAll(to, "TAG", tag), tag)), "queued as ")
		return strings.Fields(id)[0]
	}
	send(25, "TAG@example.org")
	send(2526, "filtered-TAG@example.net")
	owing := send(25, "unknown-TAG@example.net,hang-TAG@example.net")
	held, deleted := send(25, "later-held-TAG@example.net"), send(25, "later-deleted-TAG@example.net")
	s.typeCommand("host1", fmt.Sprintf(`printf 'Subject: %s.\n\nfrom cron\n' | sendmail later-cron-%[1]s@example.net`, tag))

	// The administrator acts on messages that have already been mirrored.
	s.awaitOnHost("host1", "test $(find /var/spool/postfix/deferred -type f | wc -l) = 4 -a -s /var/spool/postfix/bounce/"+owing)
	s.awaitOnHost("host2", "ls "+copiesOfOtherServer+held+" "+copiesOfOtherServer+deleted)
	s.typeCommand("host1", "postsuper -h "+held+" && postsuper -d "+deleted)
	s.awaitQueue("host1", queuedMessages, 0)
	s.awaitOnHost("host2", "! ls "+copiesOfOtherServer+deleted)
}

const copiesOfOtherServer = "/var/lib/mailraft-host/spool/copies/*/"

func (s *site) awaitOnHost(host, command string) {
	s.t.Helper()
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", host, "--", "bash", "-c", command)
		return err
	})
}

// awaitQueue waits until the status reports the given queue counts for host.
func (s *site) awaitQueue(host string, queued, uncopied int) {
	s.t.Helper()
	s.awaitStatus(fmt.Sprintf("%d messages in Postfix on %s, %d without a copy", queued, host, uncopied), func(st api.Status) bool {
		return slices.ContainsFunc(st.Servers, func(x api.Server) bool {
			return x.Name == host && !x.Silent && x.Queued == queued && x.Unmirrored == uncopied
		})
	})
}

// deliverAll has host deliver the mail from fillQueue, checking that the held
// message stays on hold until it's released.
func (s *spoolSite) deliverAll(host, tag string) {
	s.awaitOnHost(host, `postqueue -f; sleep 2; test "$(postqueue -j | cut -d '"' -f 4)" = hold`)
	if len(s.relay.list("later-held-"+tag+"@example.net")) > 0 {
		s.t.Error("the held message was sent")
	}
	s.typeCommand(host, "postsuper -H ALL")
	s.awaitEmptyPostfix(host)
}

func (s *site) awaitEmptyPostfix(host string) {
	s.t.Helper()
	s.awaitOnHost(host, `postqueue -f && sleep 1 && test -z "$(postqueue -j)"`)
}

// countAtReceivers checks that the mail from fillQueue arrived exactly once, at
// the relay and in the mailboxes on host2, which must be active.
func (s *spoolSite) countAtReceivers(tag string) {
	s.awaitDelivery()
	received := map[string][]string{}
	for _, name := range []string{"done", "later-alias", "filtered", "hang", "later-held", "later-cron"} {
		received[name] = s.relay.list(name + "-" + tag + "@example.net")
	}
	for _, user := range []string{"anna", "bert"} {
		const script = `doveadm search -u %[2]s@example.org mailbox INBOX text '%[1]s.' | while read -r _ uid; do
			doveadm fetch -u %[2]s@example.org text mailbox INBOX uid $uid | tail -n +2 | tr -d '\f\r'; printf '\0'; done`
		command := fmt.Sprintf(script, tag, user)
		texts := strings.Split(debianHosts(s.t, "", "run", "host2", "--", "bash", "-c", command), "\x00")
		received[user] = texts[:len(texts)-1]
	}

	for name, texts := range received {
		if len(texts) != 1 {
			s.t.Fatalf("%s got %d messages: %q", name, len(texts), texts)
		}
		s.verifySignature(name, texts[0])
	}
	if !strings.Contains(received["anna"][0], "Final-Recipient: rfc822; unknown-"+tag) {
		s.t.Errorf("want a bounce, but the sender got\n%s", received["anna"][0])
	}
	if len(s.relay.list("later-deleted-"+tag+"@example.net")) > 0 {
		s.t.Error("the deleted message was sent")
	}
}

func (s *spoolSite) verifySignature(receiver, text string) {
	block, _ := pem.Decode([]byte(debianHosts(s.t, "", "run", "host2", "--", "cat", "/etc/dkim.key")))
	key, err := x509.ParsePKCS1PrivateKey(block.Bytes)
	if err != nil {
		s.t.Fatal(err)
	}
	lookUp := func(string) ([]string, error) {
		public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
		return []string{"v=DKIM1; p=" + base64.StdEncoding.EncodeToString(public)}, err
	}

	message := strings.NewReader(strings.ReplaceAll(text, "\n", "\r\n"))
	results, err := dkim.VerifyWithOptions(message, &dkim.VerifyOptions{LookupTXT: lookUp})
	if err != nil || len(results) != 1 || results[0].Err != nil {
		s.t.Errorf("%s got no valid signature: %v\n%s", receiver, err, text)
	}
}

// ageCopies backdates the mirrored messages on host2, as if host1 had been
// silent for age. The tests can't set the clock. The mirror then looks older
// than the last sign of life from host1's member, so only a manual takeover is
// possible.
func (s *spoolSite) ageCopies(age string) {
	s.typeCommand("host2", "touch -d '"+age+" ago' "+copiesOfOtherServer+".current")
}

// setLostAfter sets how long host2 waits before it considers a dead server lost.
func (s *spoolSite) setLostAfter(duration string) {
	s.typeCommand("host2", "echo OPTIONS=--lost-after="+duration+" >/etc/mailraft/host.env && systemctl restart mailraft-host")
}

// disturbRunningServer causes disruptions that must not trigger a takeover, and
// turns the mirror off and on.
func (s *spoolSite) disturbRunningServer() {
	s.relay.setOpen(false)
	s.typeCommand("host1", "echo | sendmail later-stays@example.net")
	s.awaitOnHost("host2", "ls "+copiesOfOtherServer+"*")

	s.typeCommand("host1", forceConnect)
	s.stayHealthy()
	debianHosts(s.t, "", "kill", "host1")
	debianHosts(s.t, "", "start", "host1")
	s.awaitHealthy()
	s.awaitQueue("host1", 1, 0)

	s.setLostAfter("1m")
	s.typeCommand("host2", "nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; }; "+
		"add rule inet cut in ip saddr 192.0.2.11 drop'")
	time.Sleep(90 * time.Second)
	s.ageCopies("2 hours")
	s.typeCommand("host2", "! mailraft host takeover-queue 2>/tmp/refusal && grep 'is 2h.* old.*--confirm send-stale' /tmp/refusal")
	s.typeCommand("host2", "nft delete table inet cut")
	s.setLostAfter("1h")
	s.awaitHealthy()
	s.awaitQueue("host1", 1, 0)

	mirror := s.Section("Take over the Postfix queue")
	s.runBlock("host2", mirror[1])
	s.awaitQueue("host1", 1, 1)
	s.typeCommand("host2", "! ls "+copiesOfOtherServer+"* && ! systemctl is-enabled mailraft-reconcile-queue")
	s.typeCommand("host2", "mailraft host queue-mirror on")
	s.awaitQueue("host1", 1, 0)

	s.typeCommand("host2", `test -z "$(postqueue -j)$(find /var/lib/mailraft-host/spool -perm /077)"`)
	s.typeCommand("host1", "postsuper -d ALL")
}

// awaitStrandedMail waits until the status suggests taking over host1's queue,
// and returns that action.
func (s *spoolSite) awaitStrandedMail() api.Action {
	command := strings.TrimSpace(s.Section("Take over the Postfix queue")[0])
	isTakeover := func(a api.Action) bool { return a.Command == command }
	st := s.awaitStatus("the remedy "+command, func(st api.Status) bool { return slices.ContainsFunc(st.Actions, isTakeover) })
	return st.Actions[slices.IndexFunc(st.Actions, isTakeover)]
}

func (s *spoolSite) returnAfterTakeover() {
	s.fillQueue("comeback")
	debianHosts(s.t, "", "kill", "host1")
	s.relay.setOpen(true)
	s.awaitActive("b")
	s.applyFix(s.awaitStrandedMail(), "host2")
	s.deliverAll("host2", "comeback")
	s.countAtReceivers("comeback")

	debianHosts(s.t, "", "start", "host1")
	s.typeCommand("host1", fmt.Sprintf(`test $(ls /var/spool/postfix/mailraft/aside/*/ | grep -vc '\.') = %d`, queuedMessages))
	s.typeCommand("host1", "postsuper -H ALL")
	s.awaitEmptyPostfix("host1")
	s.awaitInSync("a")
	s.countAtReceivers("comeback")
}

// queueSpam leaves three spam messages and a legitimate one in host1's Postfix
// queue, and waits until they're mirrored.
func (s *spoolSite) queueSpam(tag string) {
	s.relay.setOpen(false)
	for range 3 {
		s.typeCommand("host1", "echo | sendmail -f carl@example.org later-spam@example.net")
	}
	s.typeCommand("host1", "echo | sendmail -f anna@example.org later-"+tag+"@example.net")
	s.awaitOnHost("host1", "test $(find /var/spool/postfix/deferred -type f | wc -l) = 4")
	s.awaitMirrored(4)
}

func (s *spoolSite) awaitMirrored(messages int) {
	s.t.Helper()
	s.awaitOnHost("host2", fmt.Sprintf("test $(find %s -type f ! -name '.*' 2>/dev/null | wc -l) = %d", copiesOfOtherServer, messages))
}

// sortSpam follows "Stop outgoing spam" in docs/pair/security.md.
func (s *spoolSite) sortSpam(host string) {
	guide := page.Read(s.t, "pair/security")
	s.runBlock(host, guide.Block("postsuper -h ALL"))
	s.relay.setOpen(true)
	s.runBlock(host, guide.Block("postsuper -d -"))
	s.runBlock(host, guide.Block("postsuper -H ALL"))
	s.awaitEmptyPostfix(host)
}

func (s *spoolSite) expectNoSpam(tag string) {
	s.t.Helper()
	spam, legitimate := s.relay.list("later-spam@example.net"), s.relay.list("later-"+tag+"@example.net")
	if len(spam) != 0 || len(legitimate) != 1 {
		s.t.Errorf("the relay got %d spam messages and %d legitimate ones, want 0 and 1", len(spam), len(legitimate))
	}
}

func (s *spoolSite) deleteSpam() {
	s.queueSpam("connected")
	s.sortSpam("host1")
	s.awaitMirrored(0)
	s.expectNoSpam("connected")
}

func (s *spoolSite) holdSpamOfDisconnectedServer() {
	s.queueSpam("disconnected")
	debianHosts(s.t, "", "cut", "host1")
	s.relay.setOpen(true)
	s.awaitStrandedMail()

	out := s.typeCommand("host2", "mailraft host takeover-queue --confirm discard-copies")
	if !strings.Contains(out, "Kept 4 messages") || !strings.Contains(out, "WILL BE SENT in about 5") {
		s.t.Error("the discard doesn't say what remains and when it will be sent")
	}
	s.runBlock("host2", page.Read(s.t, "pair/security").Block("takeover-queue --hold"))
	s.awaitMirrored(0)
	s.typeCommand("host2", `postqueue -f && sleep 2 && test $(postqueue -j | grep -c '"queue_name": "hold"') = 4`)
	s.sortSpam("host2")

	debianHosts(s.t, "", "stop", "host1")
	debianHosts(s.t, "", "start", "host1")
	s.awaitEmptyPostfix("host1")
	s.expectNoSpam("disconnected")
}

func (s *spoolSite) loseForGood(giveUp func(*spoolSite)) {
	s.fillQueue("forgood")
	debianHosts(s.t, "", "wipe", "host1")
	s.relay.setOpen(true)
	s.awaitStrandedMail()
	giveUp(s)
	s.deliverAll("host2", "forgood")
	s.countAtReceivers("forgood")

	// Without an answer, Postfix starts anyway.
	debianHosts(s.t, "", "kill", "host2")
	debianHosts(s.t, "", "start", "host2")
	s.typeCommand("host2", "postfix status")
	if log := s.readLog("host2", "mailraft-reconcile-queue"); !strings.Contains(log, "starting Postfix anyway") {
		s.t.Errorf("the fence logged:\n%s", log)
	}
}

func (s *spoolSite) awaitAutomaticTakeover() {
	s.setLostAfter("1m")
	s.awaitOnHost("host2", "ls /var/lib/mailraft-host/spool/taken/*")
}

func (s *spoolSite) replaceLostServer() {
	s.ageCopies("30 minutes") // the mirror was current at the failure, so its age needs no confirmation
	s.runBlock("host2", s.Section("Replace a failed server")[0])
}
