//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
)

func startSwitchSite(t *testing.T, site dovecotSite) *exceptionSite {
	s := startExceptionSiteWith(t, site, "--interval", "1s")
	for _, name := range []string{"a", "b"} {
		s.cli("database", "copy", "set", "DB2", name, "--replication-slack", "10m")
		s.awaitHealthyCopy("DB2", name)
	}
	return s
}

// switchTo activates a copy and returns the number of deliveries resubmitted.
func (s *exceptionSite) switchTo(name string) int {
	var activation api.Activation
	if err := s.readJSON(&activation, "database", "activate", "DB2", "--copy", name); err != nil {
		s.t.Fatal(err)
	}
	s.awaitRequests()

	var request api.OneRequest
	if err := s.readJSON(&request, "resubmit", "show", activation.Request); err != nil {
		s.t.Fatal(err)
	}
	return request.Total.Sent
}

func TestDovecotSwitchDoesNotResubmitComparedMail(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	s.send("new", annAddress, "BOB+x@example.org")
	s.send("alias", "info@alias.example")
	for _, user := range []string{annAddress, bobAddress} { // triggers a comparison, however long the deliveries took
		s.a.runIMAP(user, "CREATE Work")
	}

	for _, name := range []string{"b", "a"} {
		if sent := s.switchTo(name); sent != 1 {
			t.Errorf("the switchover to %s resubmitted %d deliveries, want only the one to the unlisted alias", name, sent)
		}
	}
	s.expectSubjects(s.b, annAddress, "alias", "new", "old")
	s.expectSubjects(s.b, bobAddress, "new", "old")
}

func TestDovecotSwitchSkipsUIDBumpForIdenticalMailbox(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	s.send("new", annAddress, bobAddress)
	s.a.runIMAP(annAddress, "CREATE Work", "SELECT INBOX", `STORE 2 +FLAGS \Seen`, "MOVE 1 Work")
	s.awaitReplication("no delivery is under way", 11*time.Second, hasOnlyTheAlias)
	ann, bob := s.a.readUIDNext(annAddress), s.a.readUIDNext(bobAddress)

	s.switchTo("b")
	s.b.await("the server has the waivers", func() error {
		_, err := os.Stat(s.b.dir + "/run/mailraft/waivers")
		return err
	})
	s.service.kill() // so that no comparison runs between the next steps

	s.b.runIMAP(annAddress, "APPEND INBOX {15+}\r\nSubject: on-b\r\n")
	if got := s.b.readUIDNext(annAddress); got != ann+1 {
		t.Errorf("UIDNEXT of the unchanged mailbox went from %d to %d", ann, got)
	}

	s.b.doveadm("Subject: saved\n\n", "save", "-u", bobAddress)
	if s.b.runIMAP(bobAddress); s.b.readUIDNext(bobAddress) < bob+1<<15 {
		t.Error("the UIDs of a mailbox that changed after the switchover were not bumped")
	}

	// doveadm doesn't run the hook, so this message gets the UID that the user has
	// seen for the other one.
	s.a.doveadm("Subject: on-a\n\n", "save", "-u", annAddress)
	s.service = s.a.startService(s.command)
	s.switchTo("a")

	s.expectSubjects(s.a, annAddress, "new", "old", "on-a", "on-b")
	found := s.a.doveadm("", "fetch", "-u", annAddress, "hdr.subject", "mailbox", "INBOX", "uid", fmt.Sprint(ann))
	if strings.Contains(found, "on-a") {
		t.Errorf("UID %d was reused for another message", ann)
	}
}

func (d syncPeer) readUIDNext(user string) (next int) {
	d.t.Helper()
	out := d.doveadm("", "mailbox", "status", "-u", user, "uidnext", "INBOX")
	if _, err := fmt.Sscanf(out, "INBOX uidnext=%d", &next); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
	return next
}

// A delivery to a locked Maildir doesn't update the index. If the delivery is
// also slow, it doesn't show up in the fingerprints.
func TestDovecotSwitchKeepsADeliveryToALockedMaildir(t *testing.T) {
	maildirField := byVersion("default_fields = mail=maildir:~/Maildir", "fields {\n mail_driver = maildir\n}")
	maildirUsers := strings.Replace(byVersion(userdb23, userdb24), "}", maildirField+"\n}", 1)

	for name, c := range map[string]struct {
		site       dovecotSite
		isSlow     bool
		changesCur bool // "doveadm mailbox status" then prints the old counters at once
	}{
		"usual":                 {},
		"slow":                  {isSlow: true},
		"changed cur":           {changesCur: true},
		"trusted indexes":       {site: dovecotSite{settings: "maildir_very_dirty_syncs = yes\n"}},
		"mdbox in the settings": {site: dovecotSite{format: "mdbox", userdb: maildirUsers}, changesCur: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSwitchSite(t, c.site)
			folder := s.fileIntoWork()
			if c.isSlow { // the marker is as old as after such a delivery
				s.a.run("sed", "-i", `s/"deliver"/"has-message"/`, s.a.dir+"/mailraft/mailraft.sieve")
				s.a.run("rm", "-f", s.a.dir+"/mailraft/mailraft.svbin")
				s.a.run("touch", "-d", "1 minute ago", s.a.home(annAddress)+"/mailraft-used")
			}
			s.awaitReplication("the mailbox is at rest", 4*time.Second, hasOnlyTheAlias)

			unlock := lockMaildir(t, folder)
			if c.changesCur {
				s.a.run("touch", folder+"/cur")
			}
			s.send("locked", annAddress)

			// Give a comparison that ignores the lock enough time to finish the switchover.
			defer time.AfterFunc(15*time.Second, unlock).Stop()
			if sent := s.switchTo("b"); c.site.settings != "" && sent != 3 {
				t.Errorf("%d of 3 deliveries were resubmitted, although no comparison proved that they were replicated", sent)
			}
			s.expectSubjects(s.b, annAddress, "locked", "old", "old")
		})
	}
}

// Dovecot doesn't report an error when it times out on a lock, so only a
// resubmission from the cluster can recover the message.
func TestDovecotSwitchResubmitsIfMaildirStaysLocked(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{settings: "mail_max_lock_timeout = 2s\n"})
	folder := s.fileIntoWork()
	s.awaitReplication("the mailbox is at rest", 4*time.Second, hasOnlyTheAlias)

	unlock := lockMaildir(t, folder)
	defer unlock()
	s.a.run("touch", folder+"/cur")
	s.send("locked", annAddress)
	s.switchTo("b")
	s.expectSubjects(s.b, annAddress, "locked", "old", "old")
}

// fileIntoWork adds a rule that files Ann's mail into a new folder, and returns
// the folder's directory on copy a.
func (s *exceptionSite) fileIntoWork() string {
	s.a.runIMAP(annAddress, "CREATE Work", "SELECT INBOX", "COPY 1 Work", "SELECT Work")
	writeText(s.t, s.a.home(annAddress)+"/.dovecot.sieve", `require "fileinto"; fileinto "Work";`, 0o644)

	// Dovecot treats a directory as changed until it has read it more than a second
	// after the last change.
	folder := s.a.home(annAddress) + "/Maildir/.Work"
	s.a.run("touch", "-d", "1 minute ago", folder+"/cur", folder+"/new")
	s.a.runIMAP(annAddress, "SELECT Work")
	return folder
}

// lockMaildir takes the lock that Dovecot needs to assign UIDs.
func lockMaildir(t *testing.T, folder string) (unlock func()) {
	host, _ := os.Hostname()
	lock := folder + "/dovecot-uidlist.lock"
	writeText(t, lock, fmt.Sprintf("%d:%s", os.Getpid(), host), 0o644)
	return func() { os.Remove(lock) }
}
