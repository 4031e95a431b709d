//go:build e2e

package hosts

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/lab/internal/page"
)

func TestRevertOnDebian13(t *testing.T) {
	runOnSite(t, "trixie", func(site *site) {
		s := &revertSite{site: site, subjects: map[imap.UID]string{}}
		s.step("a standby is reverted as the guide says", s.revertSafely)
		s.step("the active server is reverted", s.revertActiveServer)
		s.step("two restored hosts reject the third", s.restoreTwoHostsUnnoticed)
		s.step("the hosts are backed up", s.backUpInTurn)
		// This must be the first restore of these images, since it would forget the others' activations.
		s.step("all hosts are restored", s.restoreAllHosts)
		s.step("the active server and the witness are restored", s.restoreActiveServerAndWitness)
		s.t.Run("both servers are restored", func(t *testing.T) { // step expects no warnings, but this one loses mail
			s.t = t
			s.restoreBothServers()
		})
	})
}

// revertSite is a site whose hosts are restored from disk images.
type revertSite struct {
	*site
	active, passive string              // the servers' roles in the images
	subjects        map[imap.UID]string // every message that writingUser has seen in the inbox
}

// saveMessage stores a message that the Safety Net doesn't have, and waits
// until it is replicated.
func (s *site) saveMessage(active, subject string) {
	retry(s.t, func() error {
		return appendToInbox(active, writingUser, []byte("Subject: "+subject+"\r\n\r\nHello\r\n"))
	})
	s.awaitInSync(copyOn(otherServer(active)))
}

func (s *revertSite) revertSafely() {
	first, second := s.awaitStandby()
	s.saveMessage(first, "old")
	s.typeCommand(second, "mailraft database activate --away-from "+addressOf(first))
	debianHosts(s.t, "", "stop", first)
	debianHosts(s.t, "", "save", first)
	debianHosts(s.t, "", "start", first)
	s.saveMessage(second, "new")

	debianHosts(s.t, "", "stop", first)
	debianHosts(s.t, "", "restore", first)
	debianHosts(s.t, "", "start", first)
	s.awaitInSync(copyOn(first))
	s.awaitDatabase("the copy is healthy", func(db api.Database) bool { return db.LookupCopy(copyOn(first)).IsHealthy() })

	s.typeCommand(second, "mailraft database activate --back-to "+addressOf(first))
	s.awaitActive(copyOn(first))
	s.awaitInbox(first, "old", "new")
}

// revertActiveServer reuses the snapshot from revertSafely. It suspends
// activation so that the shutdown doesn't trigger a switchover, and the server
// has to resume service before the failover.
func (s *revertSite) revertActiveServer() {
	active, passive := s.awaitStandby()
	s.saveMessage(active, "last")
	s.awaitInbox(active, "last")
	s.typeCommand(passive, "mailraft database suspend-activation DB1")
	debianHosts(s.t, "", "stop", active)
	debianHosts(s.t, "", "restore", active)
	debianHosts(s.t, "", "start", active)
	s.awaitReason("logins and deliveries are paused")

	s.receive(passive, "paused")
	s.awaitReason("may be missing mail and changes")
	s.awaitInbox(active, "old", "paused")

	s.typeCommand(passive, "mailraft database resume-activation DB1")
	s.awaitActive(copyOn(passive))
	s.expectActiveAfterCheck(active)
	s.awaitInbox(active, "old", "new", "last", "paused")
}

// backUpInTurn saves an image of each host, as a nightly backup would. The
// active server's is the oldest and the passive server's the newest.
func (s *revertSite) backUpInTurn() {
	s.active, s.passive = s.awaitStandby()
	s.saveMessage(s.active, "backed-up")
	s.typeCommand(s.passive, "mailraft database suspend-activation DB1")
	for _, host := range []string{s.active, "host3", s.passive} {
		debianHosts(s.t, "", "save", host)
		debianHosts(s.t, "", "start", host)
		if host == s.active {
			s.awaitLogin(host)
			s.typeCommand(s.passive, "mailraft database resume-activation DB1")
		}
		s.awaitHealthy()
		time.Sleep(30 * time.Second) // members only record their progress now and then
	}
}

// restore reverts hosts to their images, without booting them.
func (s *revertSite) restore(hosts ...string) {
	s.onEach("kill", hosts...)
	s.onEach("restore", hosts...)
}

// onEach runs a debian-hosts command for several hosts at once.
func (s *revertSite) onEach(command string, hosts ...string) {
	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, host := range hosts {
		wg.Go(func() { _, errs[i] = tryDebianHosts("", command, host) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

// possibleLoss is part of the warning that restored members raise in the
// background, possibly after mail is flowing again.
const possibleLoss = "restarted from outdated disks"

func (s *revertSite) restoreAllHosts() {
	s.receive(s.active, "lost")
	s.awaitInbox(s.active, "lost")

	s.restore(allHosts...)
	s.onEach("start", allHosts...)
	s.receive(s.passive, "after-all")
	s.awaitInbox(s.passive, "backed-up", "after-all")
	s.awaitReason(possibleLoss)
	s.runBlock(s.passive, page.Read(s.t, "queue/recovery").Line("mailraft boundary confirm-loss"))
	s.expectActiveAfterCheck(s.active)
}

func (s *revertSite) restoreActiveServerAndWitness() {
	s.awaitStandby()
	s.saveMessage(s.active, "kept")
	s.awaitInbox(s.active, "kept")

	s.restore(s.active, "host3")
	s.receive(s.passive, "waiting")
	s.onEach("start", s.active, "host3")
	s.awaitEmptyPostfix(s.passive)
	s.awaitInbox(s.passive, "after-all", "kept", "waiting")
	s.awaitReason(possibleLoss)
	s.typeCommand(s.passive, "mailraft boundary confirm-loss")
	s.expectActiveAfterCheck(s.active)
}

// restoreBothServers loses the mail received since the backup. The witness
// knows about that mail and must report it, but doesn't have its content.
func (s *revertSite) restoreBothServers() {
	s.awaitStandby()
	s.receive(s.active, "only-on-the-servers")
	s.awaitInbox(s.active, "only-on-the-servers")
	time.Sleep(time.Minute) // a shorter revert can go unnoticed

	s.restore(s.active, s.passive)
	s.onEach("start", s.active, s.passive)
	s.receive(s.passive, "after-both")
	const stillReverted = "may be missing mail and changes"
	st := s.awaitReason(stillReverted)
	s.awaitEmptyPostfix(s.passive)
	s.awaitInbox(s.passive, "backed-up", "after-both")
	s.awaitReason("no member has the content of")

	stay := slices.IndexFunc(st.Actions, func(a api.Action) bool { return strings.Contains(a.Command, "--data-through") })
	if stay < 0 {
		s.t.Fatalf("the status suggests %+v", st.Actions)
	}
	s.typeCommand(s.active, st.Actions[stay].Command)
	s.awaitStatus("the revert is settled", func(st api.Status) bool { return !strings.Contains(fmt.Sprint(st.Reasons), stillReverted) })
	s.receive(s.passive, "after-staying")
	s.awaitInbox(s.passive, "backed-up", "after-both", "after-staying")
}

// restoreTwoHostsUnnoticed restores two hosts from simultaneous images while
// they can't reach the intact server.
func (s *revertSite) restoreTwoHostsUnnoticed() {
	guide := page.Read(s.t, "queue/recovery", "pair/failover")
	s.active, s.passive = s.awaitStandby()
	restored := []string{s.active, "host3"}
	s.onEach("kill", restored...)
	savedAt := mail.At(time.Now())
	s.onEach("save", restored...)
	s.onEach("start", restored...)
	s.awaitStandby()
	s.saveMessage(s.active, "newest")
	s.awaitInbox(s.active, "newest")

	s.restore(restored...)
	debianHosts(s.t, "", "cut", s.passive)
	s.onEach("start", restored...)
	s.awaitLogin(s.active)
	report := strings.NewReplacer("--copy a", "--copy "+copyOn(s.active), "2027-01-02T03:00:00Z", savedAt.String())
	s.runBlock(s.active, report.Replace(guide.Block("--data-through 2027")))
	s.receive(s.active, "unnoticed")
	s.awaitInbox(s.active, "unnoticed")

	debianHosts(s.t, "", "heal", s.passive)
	s.awaitReason("may have the newest mail")
	s.runBlock(s.active, strings.ReplaceAll(guide.Block("--copy b --force"), "--copy b", "--copy "+copyOn(s.passive)))
	s.awaitInbox(s.active, "newest", "unnoticed")
	for _, block := range guide.Section("Replace a failed member") {
		s.runBlock("host2", block)
	}
	s.awaitOnHost("host2", "mailraft salvage /var/lib/mailraft.old --confirm mailraft")
	s.awaitInSync(copyOn(s.active))
	s.awaitInbox(s.passive, "newest", "unnoticed")
	s.awaitHealthy()
	s.runBlock(s.active, s.Section("Test a failover")[1])
	s.awaitActive(copyOn(s.active))
}

func (s *revertSite) awaitReason(text string) api.Status {
	s.t.Helper()
	return s.awaitStatus(text, func(st api.Status) bool { return strings.Contains(strings.Join(st.Reasons, " "), text) })
}

// receive hands host's Postfix a message for writingUser.
func (s *revertSite) receive(host, subject string) {
	s.awaitOnHost("client", fmt.Sprintf("swaks --server %s --from you@example.net --to %s --header 'Subject: %s'", host, writingUser, subject))
}

// awaitInbox waits until writingUser's inbox has each of the subjects once.
// Like a mail client, it remembers every UID that it sees along the way, and
// fails the test if one comes to mean another message.
func (s *revertSite) awaitInbox(host string, subjects ...string) {
	s.t.Helper()
	retry(s.t, func() error {
		// Postfix defers mail while the cluster has no quorum.
		_, _ = tryDebianHosts("", "run", host, "--", "postqueue", "-f")
		c, err := openInbox(host, writingUser)
		if err != nil {
			return err
		}
		defer c.Close()

		messages, err := c.Fetch(imap.SeqSet{{Start: 1}}, &imap.FetchOptions{Envelope: true, UID: true}).Collect()
		counts := map[string]int{}
		for _, m := range messages {
			if cached, ok := s.subjects[m.UID]; ok && cached != m.Envelope.Subject {
				s.t.Fatalf("UID %d was %q, and is now %q", m.UID, cached, m.Envelope.Subject)
			}
			s.subjects[m.UID] = m.Envelope.Subject
			counts[m.Envelope.Subject]++
		}

		for _, subject := range subjects {
			if counts[subject] != 1 {
				err = errors.Join(err, fmt.Errorf("the inbox has %s %d times", subject, counts[subject]))
			}
		}
		return err
	})
}
