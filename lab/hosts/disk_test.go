//go:build e2e

package hosts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
)

// These tests unmount, remount and replace a site's mail disks, and check what
// happens to a disabled account's mail.
func TestSiteLosesItsDisksOnDebian12(t *testing.T) { loseDisks(t, "bookworm") }
func TestSiteLosesItsDisksOnDebian13(t *testing.T) { loseDisks(t, "trixie") }

func loseDisks(t *testing.T, release string) {
	t.Setenv("DEBIAN_RELEASE", release)
	packages := runOnHosts(t, 3, "this")
	if packages == "" {
		return
	}

	s := newSite(t)
	s.build()
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "mount --mkdir -t tmpfs -o uid=vmail,gid=vmail,mode=755 none /disk && "+
			"echo '/disk /var/vmail none bind' >>/etc/fstab && mount -a && systemctl restart dovecot")
		s.typeCommand(host, `sqlite3 /etc/mail.db "insert into users values ('former@example.org', 'secret', '1G')"`)
	}
	s.typeCommand("host1", "for user in anna bert carl former; do echo 'Subject: old' | doveadm save -u $user@example.org; done")
	s.editQueries(`/query.*where/s/$/ and name != 'former@example.org'/; /iterate_query/s/$/ where name != 'former@example.org'/`)
	copyPackage(t, packages+"/this", allHosts...)
	s.followInstallGuide()

	s.step("an unlisted account is protected", s.protectUnlistedAccount)
	s.step("the disk returns without a failover", s.unmountWithoutFailover)
	s.step("the database fails over", s.unmountWithFailover)
	s.step("a new disk lacks a disabled account", s.replacePassiveDisk)
	s.rebuildServerWithLastCopy()
}

// editQueries applies a sed script to Dovecot's SQL queries on both servers.
func (s *site) editQueries(script string) {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, `sed -i "`+script+`" $(grep -l iterate_query /etc/dovecot/*.conf) && systemctl restart dovecot`)
	}
}

// awaitCount waits until user has want messages with the given subject on host,
// not counting the Expunged folder.
func (s *site) awaitCount(host, user, subject string, want int) {
	s.t.Helper()
	search := fmt.Sprintf("doveadm search -u %s@example.org subject %s not mailbox Expunged", user, subject)
	retry(s.t, func() error {
		_, err := tryDebianHosts("", "run", host, "--", "sh", "-xc", fmt.Sprintf("test $(%s | wc -l) = %d", search, want))
		return err
	})
}

func (s *site) protectUnlistedAccount() {
	s.typeCommand("host2", "test ! -e /var/vmail/former@example.org")
	s.editQueries(`/, password/! s/ \(and\|where\) name != .*//`)
	for _, host := range s.mailboxHosts() {
		s.runBlock(host, s.Section("Disabled accounts")[0])
	}

	s.awaitInSync("b")
	s.awaitCount("host2", "former", "old", 1)
	s.typeCommand("host1", "! doveadm auth test former@example.org secret")
}

// unmountAndDeliver unmounts the mail disk of host1, which is active, and
// delivers a message into the directory underneath the mount point.
func (s *site) unmountAndDeliver(subject string) api.Status {
	s.typeCommand("host1", "systemctl stop dovecot && umount --lazy /var/vmail && systemctl start dovecot")
	s.typeCommand("client", "swaks --server host2 --from you@example.net --to anna@example.org --header 'Subject: "+subject+"'")
	s.awaitCount("host1", "anna", subject, 1)

	return s.awaitStatus("a missing disk", func(st api.Status) bool {
		if text := fmt.Sprint(st.Reasons, st.Actions); regexp.MustCompile(`dovecot (recover|accept)`).MatchString(text) {
			s.t.Errorf("the status gives harmful advice: %s", text)
		}
		return strings.Contains(fmt.Sprint(st.Reasons), "host1: a Dovecot mail disk is missing: nothing is mounted on /var/vmail")
	})
}

func (s *site) unmountWithoutFailover() {
	s.typeCommand("host1", "mailraft database suspend-activation DB1")
	st := s.unmountAndDeliver("hidden")
	s.typeCommand("host1", "doveadm mailbox create -u anna@example.org Drafts")
	s.typeCommand("host1", "echo 'Subject: draft' | doveadm save -u anna@example.org -m Drafts")

	s.applyFix(st.Actions[0], "host1")
	s.awaitCount("host1", "anna", "hidden", 1)
	s.runBlock("host1", s.Section("The mail disk is missing")[1])
	s.awaitInSync("b")
	for _, subject := range []string{"old", "hidden", "draft"} {
		s.awaitCount("host2", "anna", subject, 1)
	}
	s.typeCommand("host1", "mailraft database resume-activation DB1")
}

func (s *site) unmountWithFailover() {
	s.unmountAndDeliver("meantime")
	s.awaitActive("b")
	s.awaitCount("host2", "anna", "meantime", 1)

	time.Sleep(20 * time.Second) // several rounds
	s.awaitProblem("host1: a Dovecot mail disk is missing")
	s.typeCommand("host1", "! grep -r 'Subject: old' /var/vmail")

	s.runBlock("host1", s.Section("The mail disk is missing")[0])
	s.awaitInSync("a")
	for _, subject := range []string{"old", "hidden", "meantime"} {
		s.awaitCount("host1", "anna", subject, 1)
	}
}

// replacePassiveDisk gives host1 an empty mail disk, and then removes that disk
// altogether.
func (s *site) replacePassiveDisk() {
	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, `sqlite3 -cmd '.timeout 9000' /etc/mail.db "delete from users where name = 'carl@example.org'"`)
	}
	s.typeCommand("host1", "systemctl stop dovecot && rm -r /disk/* && systemctl start dovecot")
	s.awaitInSync("a")
	s.awaitCount("host1", "bert", "old", 1)

	s.typeCommand("host1", "systemctl stop dovecot && umount --lazy /var/vmail && rm -r /var/vmail/* && systemctl start dovecot")
	s.applyFix(s.awaitProblem("host1: a Dovecot mail disk is missing").Actions[1], "host1")
	s.awaitInSync("a")
	s.awaitCount("host1", "bert", "old", 1)
	s.typeCommand("host1", "mailraft status | grep 'only copy b has 1 mailbox.*carl@'")
}

// rebuildServerWithLastCopy brings host2 back with its configuration, but
// without its mail or mailraft's services.
func (s *site) rebuildServerWithLastCopy() {
	s.typeCommand("host1", "mailraft database activate DB1 --copy a")
	s.typeCommand("host2", "systemctl stop dovecot mailraft-host mailraft && umount --lazy /var/vmail")
	s.typeCommand("host1", pauseSync) // it would notice the empty server, unless it was lost too
	s.awaitDatabase("copy b is dead", func(db api.Database) bool { return db.LookupCopy("b").IsDead() })
	s.typeCommand("host2", "systemctl start dovecot")
	s.awaitDatabase("copy b answers", func(db api.Database) bool { return db.LookupCopy("b").IsHealthy() })

	s.typeCommand("host1", "systemctl stop dovecot")
	s.awaitStatus("no failover", func(st api.Status) bool { return strings.Contains(fmt.Sprint(st.Reasons), "no other copy can be") })
	s.typeCommand("host1", "systemctl start dovecot")

	s.typeCommand("host1", "mailraft host replace 192.0.2.12 2>&1 | grep -e '--confirm last-copy'")
	s.typeCommand("host1", "mailraft host replace --dry-run --confirm last-copy 192.0.2.12")
}
