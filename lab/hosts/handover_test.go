//go:build e2e

package hosts

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/lab/internal/page"
)

// These tests check when a server should and shouldn't hand over its users, and
// that Postfix resumes delivery after an outage.
func TestHandoverOnDebian12(t *testing.T) { runOnSite(t, "bookworm", checkHandoverRules) }
func TestHandoverOnDebian13(t *testing.T) { runOnSite(t, "trixie", checkHandoverRules) }

func checkHandoverRules(s *site) {
	s.step("the witness tells only the active copy", s.queryWitness)
	s.step("restarted services cause no failover", s.restartServices)
	s.step("Postfix resumes", s.isolatePostfix)
	s.step("a cut link leaves one active server", s.cutLinkToLeader)
	s.step("users return after a reboot", s.rebootActiveServer)
	s.step("two reboots in a row", s.rebootBothInARow)
	s.step("a full disk gets no users", s.rebootWithFullPeerDisk)
	s.step("an administrator ends the wait", s.endWaitForReboot)
	s.step("a lone server keeps its users", s.restartProxyWithoutQuorum)
	s.step("a boot keeps a suspension", s.rebootSuspendedServer)
	s.step("a hanging server gets no users", s.rebootWithHungPeer)
	s.step("all hosts shut down", s.shutDownAllHosts)
}

func (s *site) queryWitness() {
	const ask = "curl -so /dev/null -w '%{http_code} ' http://192.0.2.13:8125/"
	path := "active/DB1/" + copyOn(s.findServer(true))
	if got := s.runScript("host1", "for path in "+path+" metrics readyz v1/status; do "+ask+"$path; done"); got != "200 404 404 404" {
		s.t.Errorf("the witness responded to a server with %s", got)
	}
	s.typeCommand("client", "! "+ask+path)
}

// showDatabase returns the witness's view of DB1.
func (s *site) showDatabase() (found api.Database) {
	s.awaitDatabase("the witness answers", func(db api.Database) bool { found = db; return true })
	return found
}

func (s *site) restartServices() {
	active, passive := s.awaitStandby()
	before := s.showDatabase().Activation

	for _, command := range []string{
		"systemctl restart mailraft-handover mailraft-host mailraft mailraft-haproxy dovecot",
		installPackage,
		"systemctl kill --kill-who=main --signal=KILL dovecot",
	} {
		s.typeCommand(active, command)
		s.awaitLogin(passive)
	}

	s.awaitOnHost(active, "systemctl is-active dovecot && test $(systemctl is-active mailraft-restart) = inactive")
	s.awaitStandby()
	if now := s.showDatabase(); now.Activation != before {
		s.t.Errorf("the users were moved: %+v", now)
	}
}

// isolatePostfix partitions the passive server until its Postfix gives up on
// both members. Delivery must resume once the partition heals, although Postfix
// wouldn't normally retry for five minutes.
func (s *site) isolatePostfix() {
	active, passive := s.awaitStandby()
	s.makeLeader(active)
	s.typeCommand(passive, "echo | sendmail outgoing@example.net") // the relay does not run

	heal := s.cutLink(passive, active, "host3")
	s.awaitOnHost(passive, "! curl -sf http://127.0.0.1:8125/readyz")
	s.awaitOnHost(passive, "for n in 1 2 3 4; do echo | sendmail carl@example.org; done; sleep 5; postqueue -j | grep suspended")

	heal()
	began := time.Now()
	s.typeCommand(passive, "echo | sendmail carl@example.org")
	s.awaitOnHost(passive, "sleep 1; ! postqueue -j | grep carl@")
	s.t.Logf("the mail left Postfix %.0f s after the partition healed", time.Since(began).Seconds())

	if tries := s.runScript(passive, "journalctl -b -t postfix/smtp -t postfix/error | grep -c 'to=<outgoing@'"); tries != "1" {
		s.t.Errorf("Postfix tried to send the outgoing message %s times", tries)
	}
	s.typeCommand(passive, "postsuper -d ALL")
}

// cutLinkToLeader causes a failover that the previously active server can only
// learn about from the witness.
func (s *site) cutLinkToLeader() {
	active, passive := s.awaitStandby()
	s.makeLeader(passive)
	session, err := openInbox(active, writingUser)
	if err != nil {
		s.t.Fatal(err)
	}
	defer session.Close()

	defer s.cutLink(passive, active)()
	s.awaitActive(copyOn(passive))
	retry(s.t, func() error {
		if session.Noop().Wait() == nil {
			return errors.New("the formerly active server kept its session")
		}
		return nil
	})
	s.typeCommand("client", "! curl -ks --max-time 5 -X NOOP imaps://"+active)
	s.awaitLogin(passive)
}

// expectHandover checks whether host logged a completed switchover during its
// last shutdown.
func (s *site) expectHandover(host string, want bool) {
	s.t.Helper()
	log := s.typeCommand(host, "journalctl --no-pager -o short-precise --boot=-1 -u mailraft-handover")
	if got := strings.Contains(log, "switchover completed"); got != want {
		s.t.Errorf("handover by %s: got %t, want %t", host, got, want)
	}
}

// reboot shuts host down, and boots it once the other hosts consider it dead.
func (s *site) reboot(host string) {
	debianHosts(s.t, "", "stop", host)
	s.awaitDatabase("the copy is dead", func(db api.Database) bool { return db.LookupCopy(copyOn(host)).IsDead() })
	debianHosts(s.t, "", "start", host)
}

// expectActiveAfterCheck runs the wait loop that the guide recommends for
// scripts, then checks that host is active.
func (s *site) expectActiveAfterCheck(host string) {
	s.t.Helper()
	s.runScript(host, "timeout 600 sh -c '"+page.Read(s.t, "pair/maintenance").Block("until mailraft check")+"'")
	if got := s.showDatabase().Active; got != copyOn(host) {
		s.t.Errorf("the users are on copy %s, want them on %s", got, host)
	}
}

func (s *site) rebootActiveServer() {
	active, passive := s.awaitStandby()
	stopWriting := s.writeSteadily(passive)
	s.reboot(active)
	s.expectHandover(active, true)

	s.expectActiveAfterCheck(active)
	s.awaitEachOnce(active, stopWriting())
}

// rebootBothInARow imitates a script that reboots the second server as soon as
// the first has booted.
func (s *site) rebootBothInARow() {
	first, second := s.awaitStandby()
	s.reboot(first)
	s.reboot(second)
	s.expectHandover(second, true)
	s.expectActiveAfterCheck(first)
}

func (s *site) rebootWithFullPeerDisk() {
	active, passive := s.awaitStandby()
	before := s.showDatabase().Activation
	s.typeCommand(passive, "mount -t tmpfs -o size=100M none /mnt && cp -a /var/vmail/. /mnt && mount --bind /mnt /var/vmail && "+
		"! cat /dev/zero >/var/vmail/filler && systemctl reload mailraft-host")
	s.awaitStatus("a full disk", func(st api.Status) bool { return strings.Contains(st.Answers.Failover.Text, "is not writable") })

	s.reboot(active)
	s.awaitLogin(passive)
	s.typeCommand(passive, "rm /var/vmail/filler")
	s.expectActiveAfterCheck(active)
	if got := s.showDatabase().Activation; got != before {
		s.t.Errorf("the users were moved %d times", got-before)
	}

	// A later reboot must find the mail on the ordinary disk.
	s.typeCommand(passive, "systemctl stop mailraft-host dovecot && umount /var/vmail && rm -r /var/vmail/* && cp -a /mnt/. /var/vmail && "+
		"umount /mnt && rm -f /var/lib/dovecot/mailraft/disks.json && systemctl start dovecot mailraft-host")
}

// endWaitForReboot breaks one mailbox just before a shutdown, so that the
// handover is the first to notice. The administrator then runs the suggested
// command to stop waiting for the reboot.
func (s *site) endWaitForReboot() {
	const home = "/var/vmail/" + writingUser
	active, passive := s.awaitStandby()
	s.typeCommand(passive, "chmod 0 "+home)
	if err := appendToInbox(active, writingUser, []byte("Subject: last\r\n\r\nHello\r\n")); err != nil {
		s.t.Fatal(err)
	}
	debianHosts(s.t, "", "stop", active)

	isDead := func(st api.Status) bool { return st.Databases[0].LookupCopy(copyOn(active)).IsDead() }
	st := s.awaitStatus("users who wait", isDead)
	i := slices.IndexFunc(st.Actions, func(a api.Action) bool { return strings.HasPrefix(a.Label, "To stop waiting") })
	if i < 0 {
		s.t.Fatalf("the suggested fixes are %v", st.Actions)
	}

	s.typeCommand(passive, "chmod 700 "+home+" && "+st.Actions[i].Command)
	s.awaitLogin(passive)
	debianHosts(s.t, "", "start", active)
	s.awaitEachOnce(passive, []string{"last"})
	s.expectActiveAfterCheck(passive)
}

func (s *site) restartProxyWithoutQuorum() {
	active, passive := s.awaitStandby()
	s.cutPower("host3")
	s.cutPower(passive)
	s.awaitOnHost(active, "! curl -sf http://127.0.0.1:8125/active/DB1/"+copyOn(active))

	s.typeCommand(active, "systemctl restart mailraft-haproxy")
	s.awaitLogin(active)

	// The other hosts could have failed over while this one was off.
	s.cutPower(active)
	debianHosts(s.t, "", "start", active)
	s.typeCommand("client", "! curl -ks --max-time 20 --user anna@example.org:secret imaps://"+active)

	debianHosts(s.t, "", "start", "host3")
	debianHosts(s.t, "", "start", passive)
}

func (s *site) rebootSuspendedServer() {
	passive := s.findServer(false)
	s.typeCommand(passive, "mailraft database activate --away-from "+addressOf(passive))
	debianHosts(s.t, "", "stop", passive)
	debianHosts(s.t, "", "start", passive)

	booted := time.Now()
	s.awaitStatus("a report after the boot", func(st api.Status) bool {
		return st.Servers[0].Reported.Std().After(booted) && st.Servers[1].Reported.Std().After(booted)
	})
	s.awaitInSync(copyOn(passive))
	if db := s.showDatabase(); db.LookupCopy(copyOn(passive)).Suspended == nil {
		s.t.Error("booting cleared the administrator's suspension")
	}
	s.typeCommand(passive, "mailraft database resume-activation DB1 --copy "+copyOn(passive))
}

// rebootWithHungPeer reboots the active server while the passive one hangs, so
// the handover starts but can't finish. Whether a failover follows depends on
// how soon replication reports the problem. Either way, users must end up back
// on the original server.
func (s *site) rebootWithHungPeer() {
	active, passive := s.awaitStandby()
	s.typeCommand(passive, "systemctl kill --signal=STOP dovecot mailraft-host")
	debianHosts(s.t, "", "stop", active)
	s.typeCommand(passive, "systemctl kill --signal=CONT dovecot mailraft-host")

	s.awaitDatabase("the copy is dead", func(db api.Database) bool { return db.LookupCopy(copyOn(active)).IsDead() })
	debianHosts(s.t, "", "start", active)
	s.expectHandover(active, false)
	s.expectActiveAfterCheck(active)
}

// shutDownAllHosts shuts the site down four times: once with each host going
// first, then with all hosts simultaneously.
func (s *site) shutDownAllHosts() {
	const active, passive, witness = "active", "passive", "witness"
	for _, order := range [][][]string{
		{{active}, {passive}, {witness}},
		{{passive}, {witness}, {active}},
		{{witness}, {active}, {passive}},
		{{active, passive, witness}},
	} {
		hosts := map[string]string{witness: "host3"}
		hosts[active], hosts[passive] = s.awaitStandby()
		runAtOnce := func(verb string, roles ...string) {
			var running sync.WaitGroup
			for _, role := range roles {
				running.Go(func() {
					if _, err := tryDebianHosts("", verb, hosts[role]); err != nil {
						s.t.Error(err)
					}
				})
			}
			running.Wait()
		}

		stopWriting := s.writeSteadily(hosts[passive])
		time.Sleep(steadyTime)
		subjects := stopWriting()

		began := time.Now()
		for _, roles := range order {
			runAtOnce("stop", roles...)
		}
		s.t.Logf("the shutdown in the order %v took %.0f s", order, time.Since(began).Seconds())

		runAtOnce("start", active, passive, witness)
		s.awaitEachOnce(hosts[active], subjects)
		if len(order) > 1 && order[0][0] != witness { // otherwise the quorum may end before the shutdown is announced
			s.expectActiveAfterCheck(hosts[active])
		}
	}
}
