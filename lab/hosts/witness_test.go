//go:build e2e

// Most small sites have two servers. This file checks that the docs alone are
// enough to set up such a site so that it survives a power failure on either
// one.

package hosts

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/internal/ledger"
	"mailraft/lab/internal/acks"
	"mailraft/lab/internal/page"
)

// The maximum recovery times after a power failure that the docs promise.
const (
	acceptWithin = 10 * time.Second
	followWithin = time.Minute
)

// TestTwoServersAndWitness runs a member, Dovecot and HAProxy on each of two
// hosts, with a third as the witness. The host with the leader and the active
// copy loses power under load, and then comes back.
func TestTwoServersAndWitness(t *testing.T) {
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	m := installTwoServers(t, packages+"/this")
	mail := &ledger.Sender{Ledger: ledger.New(), Targets: []string{"host1:25", "host2:25"}, From: "you@example.net", Sessions: 4,
		Recipient: func(int) string { return "anna@example.org" }, Size: func(n int) int { return 2000 + n*997%50_000 },
		RetryDelay: 100 * time.Millisecond, Interval: time.Second, Timeout: 20 * time.Second}
	stopWatching := watchInbox(t, mail.Ledger)
	defer stopWatching()

	// The second server has some of the mail, but none that arrives after the sync.
	stopSending := runInBackground(t, mail.Run)
	defer stopSending()
	awaitAccepted(t, mail.Ledger, 20)
	m.awaitInSync("b")
	m.typeCommand("host1", "mailraft boundary transfer-leader host1")
	awaitAccepted(t, mail.Ledger, 40)
	cut := time.Now()
	debianHosts(t, "", "kill", "host1")
	retry(t, func() error {
		_, err := countInInbox("host2")
		return err
	})
	checkTime(t, "users reached their mailboxes again", time.Since(cut), followWithin)
	awaitAccepted(t, mail.Ledger, 20)
	checkTime(t, "mail was accepted again", acks.LongestGap(mail.Ledger, cut, time.Now()), acceptWithin)
	stopSending()
	m.checkAcceptedMail(mail.Ledger, "host2")
	t.Logf("users had all mail again after %.0f seconds", time.Since(cut).Seconds())

	back := m.Section("Switch back to a recovered server")
	debianHosts(t, "", "start", "host1")
	m.awaitInSync("a")
	m.awaitHealthy()
	m.checkAcceptedMail(mail.Ledger, "host1")
	m.runBlock("host1", back[0]+back[1])
	m.awaitActive("a")
	mail.Count = 10
	mail.Run(t.Context())
	m.checkAcceptedMail(mail.Ledger, "host1")
	m.checkAcceptedMail(mail.Ledger, "host2")
}

// TestStandalonePairWithPostfix adds Postfix to both servers, with its ports
// closed and a route to Dovecot. Its mail must go through the members, which
// are on port 25, and the members must still send their own bounces.
func TestStandalonePairWithPostfix(t *testing.T) {
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}
	m := installTwoServers(t, packages+"/this")
	for _, host := range m.mailboxHosts() {
		debianHosts(t, "", "download", host, "postfix")
		m.typeCommand(host, "DEBIAN_FRONTEND=noninteractive apt-get -qy install postfix")
		m.typeCommand(host, "postconf -e master_service_disable=inet mydestination= virtual_mailbox_domains=example.org "+
			"virtual_transport=lmtp:inet:127.0.0.1:24 mailbox_transport=lmtp:inet:127.0.0.1:24 && systemctl restart postfix postfix@-")
		if out := m.typeCommand(host, "mailraft host connect"); strings.Contains(out, "WARNING") {
			t.Errorf("host connect printed a warning:\n%s", out)
		}
	}
	// The watchdog must not take the member on port 25 for Postfix.
	const bothAreOK = "mailraft status | grep -cE '(active|passive) +ok +ok +ok' | grep 2"
	m.typeCommand("host1", "for i in $(seq 120); do "+bothAreOK+" && break; sleep 1; done | grep .")
	m.awaitHealthy()

	send := func(host, subject, to string) {
		m.typeCommand(host, "echo 'Subject: "+subject+"' | sendmail -f anna@example.org "+to)
	}
	await := func(query string) {
		m.typeCommand("host1", "for i in $(seq 60); do doveadm search -u anna "+query+" | grep . && break; sleep 1; done | grep .")
	}

	send("host1", "cron", "anna@example.org")
	await("subject cron header X-Mailraft-Id ''")

	m.typeCommand("host1", "mailraft directory mailbox add nobody-here@example.org --database DB1")
	send("host1", "lost", "nobody-here@example.org")
	await("header Content-Type delivery-status header X-Mailraft-Id '' body nobody-here")

	m.typeCommand("host2", "systemctl stop mailraft")
	send("host2", "fallback", "anna@example.org")
	await("subject fallback")
	if out := m.typeCommand("host1", "mailraft host connect"); !strings.Contains(out, "WARNING: cannot connect from Postfix") {
		t.Errorf("host connect didn't notice that the other member is down:\n%s", out)
	}
}

// installTwoServers follows docs/queue/install.md and docs/pair/without-postfix.md.
func installTwoServers(t *testing.T, packageDir string) *mailboxes {
	a := &administrator{t: t, hasWitness: true}
	t.Cleanup(a.printLogs)
	a.writeNames()
	a.createBoundary(packageDir)
	install := page.Read(t, "queue/install")
	rest := install.Section("Add a database, a domain and a mailbox")[0] + install.Section("Send a test message")[0]
	if n := a.commands + strings.Count(rest, "\n"); n > maxCommands {
		t.Errorf("docs/queue/install.md needs %d commands with a witness, want at most %d", n, maxCommands)
	}
	a.typeCommand("host1", "mailraft boundary members | grep 'host3.*witness'")

	m := newMailboxes(a, packageDir, "2.3")
	own := m.Section("Run everything on two servers")
	for _, host := range a.mailboxHosts() {
		debianHosts(t, "", "download", host, "haproxy", "nftables")
		a.runBlock(host, own[0])
	}
	m.setUpPair()
	a.runBlock("host1", m.Block("mailraft database add")+own[2])
	a.typeCommand("host1", "mailraft directory mailbox add anna@example.org --database DB1")
	m.awaitInSync("b")
	for _, host := range a.mailboxHosts() {
		a.runBlock(host, own[1])
		a.awaitHealthy()
	}
	return m
}

// runInBackground runs f until stop is called. stop waits for f to return, and
// is safe to call more than once.
func runInBackground(t *testing.T, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	return func() { cancel(); running.Wait() }
}

// awaitAccepted waits until n more messages have been accepted.
func awaitAccepted(t *testing.T, l *ledger.Ledger, n int) {
	t.Helper()
	want := l.Accepted() + n
	retry(t, func() error {
		if got := l.Accepted(); got < want {
			return fmt.Errorf("%d messages were accepted, want %d", got, want)
		}
		return nil
	})
}

func checkTime(t *testing.T, event string, got, limit time.Duration) {
	t.Helper()
	t.Logf("%s after %.1f seconds", event, got.Seconds())
	if got > limit {
		t.Errorf("%s too late, the limit is %s", event, limit)
	}
}

// markerInEnvelope matches the ledger marker in a Message-ID.
var markerInEnvelope = regexp.MustCompile(`<([\w-]+)@ledger\.invalid>`)

// countInInbox reads anna's inbox through host's HAProxy and counts the
// occurrences of each marker.
func countInInbox(host string) (map[string]int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second) // a mail client would retry too
	defer cancel()
	out, err := fetchEnvelopes(ctx, host)
	counts := map[string]int{}
	for _, m := range markerInEnvelope.FindAllStringSubmatch(out, -1) {
		counts[m[1]]++
	}
	return counts, err
}

// fetchEnvelopes fetches all envelopes in anna's inbox and returns the raw IMAP
// response.
func fetchEnvelopes(ctx context.Context, host string) (string, error) {
	dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}} // Debian's Dovecot has a self-signed certificate
	c, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, "993"))
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	fmt.Fprint(c, "a LOGIN anna secret\r\nb EXAMINE INBOX\r\nfetch UID FETCH 1:* ENVELOPE\r\n")
	var answer strings.Builder
	for lines := bufio.NewScanner(c); lines.Scan() && !strings.HasPrefix(lines.Text(), "fetch BAD"); {
		if strings.HasPrefix(lines.Text(), "fetch OK") {
			return answer.String(), nil
		}
		answer.WriteString(lines.Text() + "\n")
	}
	return "", fmt.Errorf("%s did not list the inbox: %.300s", host, answer.String())
}

// findDuplicates returns the markers that appear in the inbox more often than
// they were sent. A sender retries a message if its 250 reply was lost in the
// power failure.
func findDuplicates(l *ledger.Ledger, inbox map[string]int) (markers []string) {
	for _, e := range l.Entries() {
		if inbox[e.Marker] > e.Attempts {
			markers = append(markers, e.Marker)
		}
	}
	return markers
}

// watchInbox checks anna's inbox every second until stop is called, because she
// must never see a duplicate, even briefly.
func watchInbox(t *testing.T, l *ledger.Ledger) (stop func()) {
	return runInBackground(t, func(ctx context.Context) {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			inbox, _ := countInInbox("host2") // it fails during the failover
			if twice := findDuplicates(l, inbox); len(twice) > 0 {
				t.Errorf("anna sees these messages twice: %q", twice)
				return
			}
		}
	})
}

// checkAcceptedMail waits until everything is delivered, then checks that anna
// has each accepted message once.
func (m *mailboxes) checkAcceptedMail(l *ledger.Ledger, proxy string) {
	m.t.Helper()
	m.awaitDelivery()
	retry(m.t, func() error {
		inbox, err := countInInbox(proxy)
		if err != nil {
			return err
		}
		for _, e := range l.Entries() {
			if !e.Acked.IsZero() && inbox[e.Marker] == 0 {
				return fmt.Errorf("anna is missing message %s with queue ID %s", e.Marker, e.QueueID)
			}
		}
		if twice := findDuplicates(l, inbox); len(twice) > 0 {
			m.t.Errorf("anna has these messages twice: %q", twice)
		}
		m.t.Logf("%d messages were accepted, but anna has %d distinct ones through %s", l.Accepted(), len(inbox), proxy)
		return nil
	})
	if refusals := l.Rejections(); len(refusals) > 0 {
		m.t.Errorf("%d messages were rejected permanently, such as: %s", len(refusals), refusals[0])
	}
}
