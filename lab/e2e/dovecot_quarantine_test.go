//go:build e2e

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

// These tests make the active server lose mail, then run the admin commands
// that recover it or accept the loss.

const quarantineWarning = "quarantining them on the passive server"

func TestDovecotSyncQuarantinesASmallLossAndContinues(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			settings := "mdbox_rotate_size = 1k\nnamespace inbox {\n separator = .\n}\n"
			a, b := startSyncPair(t, dovecotSite{format: format, settings: settings})
			body := "\n" + strings.Repeat("Each message fills a file of mdbox.\n", 30)
			for n, folder := range []string{"INBOX", "INBOX", "INBOX", "Work"} {
				a.save(folder, n+1, firstDelivery, body)
			}
			a.imap("CREATE Old", "CREATE Old.Sub", "DELETE Old") // doveadm still lists the parent
			a.imap("SELECT Work", `STORE 1 +FLAGS \Flagged`)
			a.mustSync(b)

			// The message that the user deletes meanwhile must stay deleted.
			a.imap("SELECT INBOX", `STORE 3 +FLAGS \Deleted`, "CLOSE")
			a.loseFile("ann", "(1|4)")
			a.doveadm("", "force-resync", "-u", "ann", "INBOX") // otherwise mdbox can hide the loss for a day
			a.expectSmallLoss(b)

			a.save("INBOX", 5, firstDelivery, body)
			a.imap("RENAME Work Done")
			a.mustSync(b)
			b.expectVisible("2 INBOX", "5 INBOX")
			a.expectQuarantine("ann running 2 0")

			service := a.startService(a.syncCommand(b))
			listed := b.followGuide("quarantine") // the commands also work on the other server
			for _, line := range []string{`quarantined +"INBOX" .* "1"`, `quarantined +"Done" .* "4"`} {
				if !regexp.MustCompile(line).MatchString(listed) {
					t.Errorf("the list is missing %s:\n%s", line, listed)
				}
			}
			b.mustDecide("recover", "ann")
			service.kill()

			a.mustSync(b)
			for _, d := range []syncPeer{a, b} {
				d.expectVisible("1 INBOX", "2 INBOX", `4 Done \Flagged`, "5 INBOX")
			}
			a.expectQuarantine()
		})
	}
}

// Each round loses only a few of the 24 messages, but the third loss brings the
// total to more than half.
func TestDovecotSyncSuspendsAtAMassLossOverManyRounds(t *testing.T) {
	t.Parallel()
	for _, decision := range []string{"recover", "accept-loss"} {
		t.Run(decision, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{})
			all := a.appendMany(10, 24)
			a.mustSync(b)

			for _, subjects := range []string{"1[0-4]", "1[5-9]"} {
				a.loseFile("ann", subjects)
				a.imap("SELECT INBOX")
				a.expectSmallLoss(b)
			}
			a.loseFile("ann", "2[0-4]")
			a.imap("SELECT INBOX")
			a.expectSuspension(b)
			a.expectQuarantine("ann suspended 10 0")
			b.expectVisible(all[10:]...)

			service := a.startService(a.syncCommand(b))
			want, wantQuarantine := all, []string(nil)
			if decision == "accept-loss" {
				if out, err := a.decide("accept-loss", "ann"); err == nil || !strings.Contains(out, "is missing 15 messages") {
					t.Errorf("want an error and the number of messages, got %v:\n%s", err, out)
				}
				a.expectQuarantine("ann suspended 10 0")
				a.followGuide("accept-loss")
				want, wantQuarantine = all[15:], []string{"ann running 0 15"}
			} else {
				a.mustDecide("recover", "ann")
			}
			service.kill()

			a.mustSync(b)
			a.expectVisible(want...)
			b.expectVisible(want...)
			a.expectQuarantine(wantQuarantine...)
		})
	}
}

// The loss is much less than half of the mailbox.
func TestDovecotSyncSuspendsAtMoreThanAHundredLostMessages(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	all := a.appendMany(100, 250)
	a.mustSync(b)

	a.loseFile("ann", "(1..|200)")
	a.imap("SELECT INBOX")
	a.expectSuspension(b)
	b.expectVisible(all...)
}

// On its own, the loss in the shared folder would look like a deletion by a colleague.
func TestDovecotSyncRecoversASharedFolderAfterAMassLoss(t *testing.T) {
	t.Parallel()
	a, b := startPairWithSharedFolder(t)
	all := a.appendMany(10, 12)
	a.imap("SELECT Team")
	a.mustSync(b)

	a.loseFile("ann", "(1|[12].)")
	a.imap("SELECT INBOX", "SELECT Team")
	a.expectSuspension(b)

	a.decideWithService(b, "recover", "ann")
	a.expectVisible(append([]string{"1 Team"}, all...)...)
}

// suspendWithSurvivingIndexes returns a pair whose active server has lost its
// mdbox files but not the indexes. In that state, Dovecot 2.4 stores mail in
// the old folders but doesn't list them. The lost message is "1 Work", and "2
// INBOX" arrived afterwards.
func suspendWithSurvivingIndexes(t *testing.T) (a, b syncPeer) {
	t.Helper()
	a, b = startSyncPair(t, dovecotSite{format: "mdbox", hasOwnIndex: true})
	a.save("Work", 1, firstDelivery, "\ntext\n")
	a.imap("CREATE Empty", "CREATE Deleted")
	a.mustSync(b)
	a.imap("DELETE Deleted")

	runCommand(t, "mv", a.home("ann"), a.dir+"/lost") // rm would race with the end of the session
	a.doveadm("", "force-resync", "-u", "ann", "INBOX")
	a.save("INBOX", 2, firstDelivery, "\ntext\n")
	a.expectSuspension(b)
	return a, b
}

func TestDovecotSyncRecoversFoldersWhoseIndexesHaveSurvived(t *testing.T) {
	t.Parallel()
	a, b := suspendWithSurvivingIndexes(t)

	a.decideWithService(b, "recover", "ann")
	a.expectVisible("1 Work", "2 INBOX")
	b.expectVisible("1 Work", "2 INBOX")
}

func TestDovecotSyncRecoversAnAcceptedLossWhoseIndexesHaveSurvived(t *testing.T) {
	t.Parallel()
	a, b := suspendWithSurvivingIndexes(t)

	a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")
	b.expectVisible("2 INBOX")

	a.decideWithService(b, "recover", "--accepted", "ann")
	a.expectVisible("1 Work", "2 INBOX")
	b.expectVisible("1 Work", "2 INBOX")
}

func TestDovecotSyncShowsNewMailInFoldersWhoseIndexesHaveSurvived(t *testing.T) {
	t.Parallel()
	a, b := suspendWithSurvivingIndexes(t)
	a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")

	// File one message into each former folder as Sieve does: without creating it, and into the inbox if Dovecot refuses.
	for i, folder := range []string{"Empty", "Deleted"} {
		save := a.command("doveadm", "-c", a.config(), "save", "-u", "ann", "-m", folder)
		save.Stdin = strings.NewReader(fmt.Sprintf("Subject: %d\n\ntext\n", 3+i))
		if save.Run() != nil {
			a.save("INBOX", 3+i, "", "\ntext\n")
		}
	}

	a.mustSync(b)
	b.expectVisible("2 INBOX", byVersion("3 INBOX", "3 Empty"), "4 INBOX")
}

func TestDovecotSyncRecoversMailBesideAnUnreadableFile(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{format: "sdbox"})
	a.save("Work", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	os.RemoveAll(a.home("ann"))
	a.save("INBOX", 2, firstDelivery, "\ntext\n")
	a.expectSuspension(b)
	a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")

	// The Safety Net resubmits the lost message, and that file is lost too. Dovecot
	// 2.3 can't detect this while another file is unreadable.
	a.save("INBOX", 1, secondDelivery, "\ntext\n")
	a.mustSync(b)
	a.listVisible() // puts the headers into the cache, where Dovecot finds them without the file
	const damage = `rm $(grep -rlx --include 'u.*' 'Subject: 1' "$0"); chmod 0 $(find "$0" -name 'u.*')`
	runCommand(t, "sh", "-ec", damage, a.home("ann"))

	service := a.startService(a.syncCommand(b))
	a.mustDecide("recover", "--accepted", "ann")
	service.kill()
	if got := a.doveadm("", "search", "-u", "ann", "mailbox", "Work", "body", "text"); strings.Count(got, "\n") != 1 {
		t.Errorf("Work has %q, want one message", got)
	}
}

// The quarantined mail exceeds the quota, and is kept longer than any other
// hidden mail.
func TestDovecotSyncKeepsQuarantinedMailUntilThirtyDaysAfterADecision(t *testing.T) {
	t.Parallel()
	a, b := startPairWithQuota(t)
	body := "\n" + strings.Repeat("30 kB of text\n", 2000)
	for n := 1; n <= 5; n += 2 {
		a.save("INBOX", n, firstDelivery, body)
		a.save("INBOX", n+1, firstDelivery, body)
		a.imap("SELECT INBOX") // Dovecot can miss the loss of a file that no session has seen
		a.mustSync(b)
		a.loseFile("ann", "[1-6]")
		a.imap("SELECT INBOX")
		a.expectSmallLoss(b)
		a.doveadm("", "quota", "recalc", "-u", "ann")
	}
	a.syncAfterDays(b, 400)
	a.expectQuarantine("ann running 6 0")

	a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")
	a.syncAfterDays(b, 29)
	a.expectQuarantine("ann running 0 6")

	a.syncAfterDays(b, 31)
	a.expectQuarantine()
	if kept := b.readTable("fetch", "-u", "ann", "hdr.subject", "mailbox", "Mailraft//Removed/*"); len(kept) > 0 {
		t.Errorf("the passive server still has %q", kept)
	}
}

func TestDovecotSyncRecoversAnAcceptedLoss(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 0, firstDelivery, "\ntext\n")
	a.save("Work", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	os.RemoveAll(a.home("ann"))
	a.save("INBOX", 2, firstDelivery, "\ntext\n")
	a.expectSuspension(b)

	a.decideWithService(b, "accept-loss", "--confirm", "ann", "ann")
	b.expectVisible("2 INBOX")

	a.decideWithService(b, "recover", "--accepted", "ann")
	b.expectVisible("0 INBOX", "1 Work", "2 INBOX")
	a.expectQuarantine()
}

// A reseed renames the passive server's Maildir and deletes it a week later.
// Here the Maildir is the home directory, which also contains the hidden
// folders.
func TestDovecotSyncKeepsQuarantinedMailWhenTheHomeIsReseeded(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{settings: byVersion("mail_location = maildir:~/\n", "mail_path = ~/\n")})
	for n := 1; n <= 3; n++ {
		a.save("INBOX", n, firstDelivery, "\ntext\n")
	}
	a.mustSync(b)
	const lose = `rm $(grep -rlx "Subject: $1" "$0/new" "$0/cur")`
	runCommand(t, "sh", "-c", lose, a.home("ann"), "1")
	a.imap("SELECT INBOX")
	a.expectSmallLoss(b)

	runCommand(t, "sh", "-c", lose, b.home("ann"), "2")
	b.doveadm("", "force-resync", "-u", "ann", "INBOX")
	a.mustSync(b)
	old, _ := filepath.Glob(b.home("ann") + ".mailraft-*")
	if len(old) != 1 {
		t.Fatalf("the reseed left %q, want one directory", old)
	}
	os.RemoveAll(old[0])

	a.decideWithService(b, "recover", "ann")
	b.expectVisible("1 INBOX", "2 INBOX", "3 INBOX")
}

// By the time the administrator recovers the mail, the server that quarantined
// it has become active.
func TestDovecotSyncRecoversQuarantinedMailAfterAFailover(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	a, user := syncPeer{p.servers[0]}, p.users[0]
	number := len(p.messages)
	p.messages[number] = &randomMessage{user: user}
	a.runIMAP(user, "CREATE Filed", fmt.Sprintf("APPEND Filed {%d+}\r\n%s", len(formatRandomMessage(number)), formatRandomMessage(number)))
	a.runIMAP(user, "SELECT Filed") // Dovecot can miss the loss of a file that no session has seen
	p.settle()

	a.loseFile(user, fmt.Sprintf("letter #%d", number))
	a.runIMAP(user, "SELECT Filed")
	p.awaitReport("DB2", "b") // a quarantine doesn't delay the report
	p.eventually("the status names the mailbox", func() error {
		if out, _ := p.CLIOn(p.ctx, p.Members[0], "status"); !strings.Contains(out, user) { // its exit code depends on the health
			return fmt.Errorf("%w: %s", errNotYet, out)
		}
		return nil
	})

	p.failOver(func(int) {})
	if recovered := p.settle(); recovered == 0 {
		t.Error("nothing was left to recover")
	}
	p.audit()
	if !slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == number && m.folder == "Filed" }) {
		t.Errorf("#%d was not restored to its folder: %v", number, p.list(1))
	}
}

// A cron job deletes most of the mailbox's mail from a folder declared with
// "mailraft dovecot purged-folders". Losses in other folders must still be
// detected.
func TestDovecotSyncLetsAJobDeleteFilesInAPurgedFolder(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.appendMany(10, 20)
	a.imap("CREATE Junk", "SELECT INBOX", "MOVE 3:* Junk")
	a.mustSync(b)
	b.followGuide("purged-folders")

	// The declaration survives the replacement of both servers, one after the other.
	for _, replaced := range []syncPeer{b, a} {
		runCommand(t, "rm", replaced.dir+"/run/mailraft/mailboxes/cleaned")
		a.mustSync(b)
	}

	junk := filepath.Join(a.home("ann"), "Maildir", ".Junk")
	runCommand(t, "find", junk+"/cur", junk+"/new", "-type", "f", "-delete")
	a.imap("SELECT Junk")
	if out, err := a.sync(b, ""); err != nil || strings.Contains(out, "[WARN]") {
		t.Errorf("want no warning, got %v:\n%s", err, out)
	}
	b.expectVisible("10 INBOX", "11 INBOX")
	a.expectQuarantine()

	a.loseFile("ann", "10")
	a.imap("SELECT INBOX")
	a.expectSmallLoss(b)
	a.expectQuarantine("ann running 1 0")
}

// appendMany saves consecutively numbered messages to INBOX, and returns them
// in listVisible's format.
func (d syncPeer) appendMany(first, count int) (visible []string) {
	d.t.Helper()
	command := "APPEND INBOX"
	for n := first; n < first+count; n++ {
		text := fmt.Sprintf("Subject: %d\r\n\r\ntext\r\n", n)
		command += fmt.Sprintf(" {%d+}\r\n%s", len(text), text)
		visible = append(visible, fmt.Sprint(n, " INBOX"))
	}
	d.imap(command, "SELECT INBOX") // Dovecot can miss the loss of a file that no session has seen
	return visible
}

// expectSmallLoss runs a round and checks that it succeeds with a warning about
// a small loss.
func (d syncPeer) expectSmallLoss(peer syncPeer) {
	d.t.Helper()
	if out, err := d.sync(peer, ""); err != nil || !strings.Contains(out, quarantineWarning) {
		d.t.Fatalf("want a warning, got %v:\n%s", err, out)
	}
}

// expectSuspension runs a round and checks that it suspends the mailbox.
func (d syncPeer) expectSuspension(peer syncPeer) {
	d.t.Helper()
	if out, err := d.sync(peer, ""); err == nil || !strings.Contains(out, "mailraft dovecot recover ann") {
		d.t.Fatalf("want a suspension, got %v:\n%s", err, out)
	}
}

// decide runs a "mailraft dovecot" subcommand on this server.
func (d syncPeer) decide(command string, args ...string) (string, error) {
	out, err := d.command(append([]string{exe, "dovecot", command, "--dovecot-config", d.config()}, args...)...).CombinedOutput()
	return string(out), err
}

func (d syncPeer) mustDecide(command string, args ...string) string {
	d.t.Helper()
	out, err := d.decide(command, args...)
	if err != nil {
		d.t.Fatalf("dovecot %s %q: %v:\n%s", command, args, err, out)
	}
	return out
}

// followGuide runs the guide's examples of a command for a damaged mailbox, and
// returns their output.
func (d syncPeer) followGuide(command string) (out string) {
	d.t.Helper()
	blocks := page.Read(d.t, "pair/restore-mail").Replace("anna@example.org", "ann").Section("Repair a damaged mailbox")
	for line := range strings.Lines(strings.Join(blocks, "")) {
		if args, isExample := strings.CutPrefix(line, "mailraft dovecot "+command); isExample {
			out += d.mustDecide(command, strings.Fields(args)...)
		}
	}

	if out == "" {
		d.t.Fatalf("the guide has no example of %s", command)
	}
	return out
}

// decideWithService runs a command while the replication service is running,
// then runs one more round.
func (d syncPeer) decideWithService(peer syncPeer, command string, args ...string) {
	d.t.Helper()
	service := d.startService(d.syncCommand(peer))
	d.mustDecide(command, args...)
	service.kill()
	d.mustSync(peer)
}

// listQuarantine returns the rows printed by "mailraft dovecot quarantine",
// with whitespace collapsed.
func (d syncPeer) listQuarantine() (rows []string) {
	d.t.Helper()
	_, table, _ := strings.Cut(d.mustDecide("quarantine"), "\n")
	for line := range strings.Lines(table) {
		rows = append(rows, strings.Join(strings.Fields(line), " "))
	}
	return rows
}

func (d syncPeer) expectQuarantine(want ...string) {
	d.t.Helper()
	if got := d.listQuarantine(); !slices.Equal(got, want) {
		d.t.Errorf("dovecot quarantine lists %q, want %q", got, want)
	}
}

// syncAfterDays runs the daily maintenance as if the peer's messages were the
// given number of days older. The peer runs that round, because a test can only
// intercept commands on the host that runs the replication service. A second
// round counts the remaining messages.
func (d syncPeer) syncAfterDays(peer syncPeer, days int) {
	d.t.Helper()
	const forgetLastExpiry = `s/"ExpiredAt":"[^"]*"/"ExpiredAt":null/`
	runCommand(d.t, "find", peer.dir, "-name", "ann.json", "-exec", "sed", "-i", forgetLastExpiry, "{}", "+")

	const makeOlder = `for word; do
		shift
		if [ "$last" = savedbefore ] && [ "${word%%h}" -lt %d ]; then word=2037-01-01; fi
		set -- "$@" "$word"
		last=$word
	done`
	if out, err := peer.sync(d, fmt.Sprintf(makeOlder, 24*days)); err != nil {
		d.t.Fatalf("dovecot sync: %v:\n%s", err, out)
	}
	d.mustSync(peer)
}
