//go:build e2e

package e2e

import (
	"cmp"
	"fmt"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
)

const annAddress, bobAddress = "ann@example.org", "bob@example.org"

func TestDovecotFailoverResubmitsOlderMailOnlyToExceptions(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.setOwner(annAddress, 0)
	s.send("plain", annAddress, bobAddress)
	s.send("detail", "ANN+x@example.org", "BOB+x@example.org")
	s.send("alias", "info@alias.example")
	s.a.doveadm("", "expunge", "-u", bobAddress, "mailbox", "INBOX", "not", "subject", "old")
	s.awaitReplication("the others pass the slack", 2*time.Second, func(r *api.Replication) bool { return r.Failures == 1 })

	s.service.kill()
	s.a.kill()
	s.setOwner(annAddress, 65534)
	s.cli("database", "resume-activation", "DB2")
	s.eventually("copy b is active", func() error { return errorUnless(s.readCopy("DB2", "b").Replication == nil) })
	s.awaitRequests()

	s.expectSubjects(s.b, annAddress, "alias", "detail", "old", "plain")
	s.expectSubjects(s.b, bobAddress, "old")
}

func TestDovecotForcedSwitchSyncsTheOtherMailboxes(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t, "--interval", "20s") // so that only the switchover's round replicates the draft
	s.setOwner(annAddress, 0)
	s.send("new", annAddress)
	s.awaitHealthyCopy("DB2", "a")
	s.awaitHealthyCopy("DB2", "b")

	out, err := s.a.command(exe, "database", "activate", "DB2", "--copy", "b", "--socket", s.Members[0].Socket).CombinedOutput()
	if err == nil || !strings.Contains(string(out), annAddress) {
		t.Fatalf("want an error that mentions the mailbox, got %v: %s", err, out)
	}

	s.awaitReplication("the round after the refusal has ended", 0, func(*api.Replication) bool { return true })
	s.a.doveadm("Subject: draft\n\n", "save", "-u", bobAddress)
	s.cli("database", "activate", "DB2", "--copy", "b", "--force")
	s.expectSubjects(s.b, bobAddress, "draft", "old")
}

func TestDovecotReplicatesADisabledAccountOnceReenabled(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.service.kill()
	s.send("new", annAddress)
	for _, d := range []syncPeer{s.a, s.b} {
		s.disable(d, annAddress)
	}

	s.service = s.a.startService(s.command)
	s.awaitReplication("the account is an exception that needs no repair", 0, func(r *api.Replication) bool {
		isAnn := func(m api.Exception) bool { return m.Mailbox == annAddress && m.Disabled && m.Through != 0 }
		return r.Failures == 0 && r.Exceptions != nil && slices.ContainsFunc(r.Exceptions.Named, isAnn)
	})

	for _, d := range []syncPeer{s.a, s.b} {
		d.addUsers(map[string]string{annAddress: ""})
	}
	s.awaitReplication("the account is copied", 0, hasOnlyTheAlias)
	s.expectSubjects(s.b, annAddress, "new", "old")

	// Each start of the service may log the error once per unknown name.
	s.expectLoggedAtMost(1, annAddress+"): Error: User doesn't exist")
	s.expectLoggedAtMost(3, "User doesn't exist")
}

// The server that runs the replication service is rebuilt, so only its peer
// still knows about the disabled account.
func TestDovecotKeepsTheLastCopyOfADisabledAccount(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.awaitHealthyCopy("DB2", "b")
	s.cli("database", "activate", "DB2", "--copy", "b")
	s.awaitRequests()
	isOnlyOnB := func() bool {
		u := s.readCopy("DB2", "b").Unreplicated
		return u != nil && slices.Contains(u.Named, annAddress)
	}

	s.service.kill()
	s.disable(s.a, annAddress)
	s.disable(s.b, annAddress)
	runCommand(t, "rm", "-r", s.a.home(annAddress), s.a.home(bobAddress), filepath.Join(s.a.dir, "run", "mailraft"))
	s.service = s.a.startService(s.command)
	s.eventually("the new server is seeded, except for the account", func() error {
		return errorUnless(isOnlyOnB() && !s.readCopy("DB2", "a").Replication.Unseeded)
	})
	if status, _ := s.CLIOn(s.ctx, s.Members[0], "status"); !strings.Contains(status, "only copy b has") {
		t.Errorf("the status does not count the mailbox:\n%s", status)
	}

	s.cli("database", "activate", "DB2", "--copy", "a")
	if _, err := s.CLIOn(s.ctx, s.Members[0], "database", "copy", "remove", "DB2", "b"); !strings.Contains(fmt.Sprint(err), "--confirm DB2") {
		t.Fatalf("removing the last copy returned %v", err)
	}

	// The fix is to enable the account while its server is active.
	s.cli("database", "activate", "DB2", "--copy", "b")
	for _, d := range []syncPeer{s.a, s.b} {
		d.addUsers(map[string]string{annAddress: ""})
	}
	s.eventually("the account is copied", func() error { return errorUnless(!isOnlyOnB()) })
	s.expectSubjects(s.a, annAddress, "old")
}

// expectLoggedAtMost checks that neither Dovecot logged an error more than limit times.
func (s *exceptionSite) expectLoggedAtMost(limit int, text string) {
	s.t.Helper()
	for _, d := range []syncPeer{s.a, s.b} {
		log, err := os.ReadFile(d.dir + "/errors.log")
		if err != nil || strings.Count(string(log), text) > limit {
			s.t.Errorf("the log has %q more than %d times: %v\n%s", text, limit, err, log)
		}
	}
}

func TestDovecotSkipsNamesThatAreNotFolders(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	s.a.runIMAP(annAddress, "CREATE Work", "CREATE Work.Sub", "SELECT INBOX", "COPY 1 Work", "COPY 1 Work.Sub")
	s.awaitReplication("the folders are copied", 0, hasOnlyTheAlias)

	s.a.runIMAP(annAddress, "DELETE Work")
	writeText(t, filepath.Join(s.a.home(annAddress), "Maildir", ".dovecot.sieve"), "keep;\n", 0o644)
	s.send("new", annAddress)
	s.awaitReplication("the deletion is copied", 0, hasOnlyTheAlias)
	s.expectSubjects(s.b, annAddress, "new", "old", "old")
	s.expectLoggedAtMost(1, "Mailbox doesn't exist")

	// The UID bump also lists the folders.
	s.awaitHealthyCopy("DB2", "b")
	s.cli("database", "activate", "DB2", "--copy", "b")
	s.send("later", annAddress)
	if marker, _ := os.ReadFile(filepath.Join(s.b.home(annAddress), "mailraft-used")); !strings.Contains(string(marker), "done") {
		t.Errorf("the UIDs were not bumped: the marker is %q", marker)
	}
}

func TestDovecotReplicatesAListedAliasThroughItsOwner(t *testing.T) {
	t.Parallel()
	s := startExceptionSite(t)
	const alias = "abuse@example.org"
	for _, d := range []syncPeer{s.b, s.a} {
		d.editFile("users", annAddress+":", fmt.Sprintf("%s::65534:65534::%s::\n%s:", alias, d.home(annAddress), annAddress))
	}
	s.awaitReplication("the alias is in sync", 3*time.Second, hasOnlyTheAlias)
	s.send("both", alias)
	s.awaitReplication("its mail is copied", 0, hasOnlyTheAlias)
	s.expectSubjects(s.b, annAddress, "both", "old")
	if log := s.service.readLog(); strings.Contains(log, "on the passive server") {
		t.Errorf("the job for one username mistook the other's push for a change:\n%s", log)
	}

	s.disable(s.a, annAddress)
	s.disable(s.b, annAddress)
	s.send("alone", alias)
	s.awaitReplication("the alias takes over", 0, func(r *api.Replication) bool {
		return r.Failures == 0 && (r.Exceptions == nil || r.Exceptions.Count == r.Exceptions.Disabled)
	})
	s.expectSubjects(s.b, alias, "alone", "both", "old")
}

// exceptionSite is a cluster with a pair, where Ann and Bob each have the
// message "old" on both servers. The userdb maps every address in alias.example
// to Ann. Dovecot 2.3 lists that alias entry, but then rejects it as an unknown
// user.
type exceptionSite struct {
	*boundary
	a, b    syncPeer
	command []string
	service *syncService
}

func startExceptionSite(t *testing.T, flags ...string) *exceptionSite {
	return startExceptionSiteWith(t, dovecotSite{}, flags...)
}

func startExceptionSiteWith(t *testing.T, site dovecotSite, flags ...string) *exceptionSite {
	params := map[string]string{"failover-after": "2s", "replication-slack": "1s", "retry-schedule": "1s"}
	s := &exceptionSite{boundary: startWithOptions(t, loopback.Options{Members: 1, Params: params})}

	site.userdb = cmp.Or(site.userdb, byVersion(userdb23, userdb24))
	site.userdb += byVersion("userdb {\n driver = passwd-file\n args = username_format=at-%d DIR/domains\n}\n",
		"userdb domains {\n driver = passwd-file\n passwd_file_path = DIR/domains\n auth_username_format = at-%{user | domain}\n}\n")
	for _, d := range []*syncPeer{&s.a, &s.b} {
		d.shippedDovecot = startUnprepared(s.ctx, t, site)
		alias := fmt.Sprintf("at-alias.example::65534:65534::%s::userdb_user=%s\n", d.home(annAddress), annAddress)
		writeText(t, filepath.Join(d.dir, "domains"), alias, 0o644)
		d.addUsers(map[string]string{annAddress: "", bobAddress: ""})
		d.mustSetUp()
	}

	s.cli("database", "add", "DB2", "--copy", "a=lmtp://"+s.a.lmtp, "--copy", "b=lmtp://"+s.b.lmtp)
	s.cli("database", "suspend-activation", "DB2") // a busy machine must not cause a failover
	for _, domain := range []string{"example.org", "alias.example"} {
		s.cli("directory", "domain", "add", domain, "--any-mailbox", "--database", "DB2")
	}
	s.send("old", annAddress, bobAddress)

	roles := []string{"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--socket", s.Members[0].Socket}
	s.command = slices.Concat(s.a.syncCommand(s.b), roles, flags)
	s.service = s.a.startService(s.command)
	s.awaitReplication("the copy is seeded", 0, hasOnlyTheAlias)
	return s
}

func hasOnlyTheAlias(r *api.Replication) bool {
	isUser := func(m api.Exception) bool { return m.Mailbox != "at-alias.example" }
	return r.Failures == 0 && !r.Unseeded && (r.Exceptions == nil || !slices.ContainsFunc(r.Exceptions.Named, isUser))
}

func errorUnless(isDone bool) error {
	if !isDone {
		return errNotYet
	}
	return nil
}

// awaitReplication waits for a report that satisfies isExpected and has a
// data-through time at least margin from now.
func (s *exceptionSite) awaitReplication(what string, margin time.Duration, isExpected func(*api.Replication) bool) {
	s.t.Helper()
	after := mail.At(time.Now().Add(margin))
	s.eventually(what, func() error {
		if c := s.readCopy("DB2", "b"); c.DataThrough < after || !isExpected(c.Replication) {
			return fmt.Errorf("%w: %+v with %+v", errNotYet, c.Replication, c.Replication.Exceptions)
		}
		return nil
	})
}

func (s *exceptionSite) send(subject string, to ...string) {
	s.t.Helper()
	s.eventually("the member accepts mail", func() error {
		return smtp.SendMail(s.Members[0].SMTP, nil, "s@sender.example", to, []byte("Subject: "+subject+"\r\n\r\ntext\r\n"))
	})
	s.awaitEmptyQueue()
}

// setOwner changes the owner of a user's home directory on copy b. Setting it
// to root breaks the mailbox.
func (s *exceptionSite) setOwner(user string, uid int) {
	runCommand(s.t, "chown", "-R", fmt.Sprint(uid), s.b.home(user))
}

// disable removes a user from a server's userdb.
func (s *exceptionSite) disable(d syncPeer, user string) {
	s.t.Helper()
	file := filepath.Join(d.dir, "users")
	list, err := os.ReadFile(file)
	if err != nil {
		s.t.Fatal(err)
	}
	writeText(s.t, file, regexp.MustCompile(`(?m)^`+user+`:.*\n`).ReplaceAllString(string(list), ""), 0o644)
	d.await("Dovecot denies "+user, func() error { return errorUnless(d.command("doveadm", "-c", d.config(), "user", user).Run() != nil) })
}

// expectSubjects checks the subjects of a user's messages, excluding Expunged.
func (s *exceptionSite) expectSubjects(d syncPeer, user string, want ...string) {
	s.t.Helper()
	out := d.doveadm("", "-f", "tab", "fetch", "-u", user, "hdr.subject", "mailbox", "*", "not", "mailbox", expunged)
	if got := slices.Sorted(slices.Values(strings.Fields(out)[1:])); !slices.Equal(got, want) {
		s.t.Errorf("%s has %q, want %q", user, got, want)
	}
}
