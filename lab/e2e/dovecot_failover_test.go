//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-smtp"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
	"mailraft/lab/internal/mailuser"
)

// TestMailboxServerDiesWithIMAP kills a mailbox server while its replica is
// lagging and deliveries are in flight. Users continue on the second server.
// The first then returns and is reactivated before it has caught up. At every
// stage, users must have exactly the expected mail, including in caching mail
// clients, and no Sieve rule may have sent mail twice.
//
// In this variant, the members use IMAP to check which messages a mailbox
// already has.
func TestMailboxServerDiesWithIMAP(t *testing.T) {
	t.Parallel()
	startMailSite(t, true).failOverAndReturn()
}

// TestMailboxServerDiesWithSieve runs the same scenario without giving the
// members an IMAP password, so the Sieve check has to discard the duplicates.
func TestMailboxServerDiesWithSieve(t *testing.T) {
	t.Parallel()
	startMailSite(t, false).failOverAndReturn()
}

func (s *mailSite) failOverAndReturn() {
	s.fallBehind()
	s.failOver()
	s.audit("after the failover", s.second)
	s.checkWithClients("after the failover", s.second)

	s.send(30)
	s.simulateUsers(s.second, s.users)
	s.first.restart()
	service := s.first.startService(s.syncCommand)
	s.awaitReport("DB2", "a")
	service.kill()
	s.recordSynchronization(s.users)
	s.audit("after the return", s.second)
	s.audit("after the return", s.first)
	s.checkWithClients("after the return", s.second)

	s.send(60)
	s.simulateUsers(s.second, s.users)
	s.checkWithClients("before the planned switch", s.second)
	s.switchBack()
	s.audit("after the planned switch", s.first)
	s.send(30)
	s.checkWithClients("after the planned switch", s.first)

	s.simulateUsers(s.first, s.users)
	s.awaitReport("DB2", "b")
	service.kill()
	s.recordSynchronization(s.users)
	s.audit("at the end", s.first)
	s.audit("at the end", s.second)
	s.checkSameState()
}

// mailSite is a cluster with database DB2 on two Dovecot servers, and its users.
type mailSite struct {
	*boundary
	checksByIMAP  bool
	first, second *shippedDovecot // copies a and b
	tap           *lmtpTap        // between the members and the first server
	outside       *sink           // receives vacation replies and redirects
	syncCommand   []string        // runs the service on the first server

	users      []*mailUser
	lastNumber int // number in the latest message's subject
	random     *rand.Rand
}

func startMailSite(t *testing.T, checksByIMAP bool) *mailSite {
	s := &mailSite{checksByIMAP: checksByIMAP, outside: startSink(t), random: rand.New(rand.NewPCG(1, 1))}
	options := loopback.Options{Params: map[string]string{
		"failover-after": "2s", "replication-slack": "1s", "retry-schedule": "1s",
		"shadow-resubmit-time-span": "10m", // a busy machine must not cause a takeover
	}}
	if checksByIMAP {
		password := filepath.Join(t.TempDir(), "password")
		writeText(t, password, dovecotPassword, 0o600)
		options.EditConfig = func(_ int, text string) string {
			return text + fmt.Sprintf("\n[[deliver.imap]]\nhosts = [\"127.0.0.1\"]\nuser = %q\npassword-file = %q\n", dovecotMaster, password)
		}
	}
	s.boundary = startWithOptions(t, options)
	site := dovecotSite{relay: s.outside.addr}
	s.first, s.second = startShippedDovecot(s.ctx, t, site), startShippedDovecot(s.ctx, t, site)
	s.tap = startLMTPTap(t, s.first.lmtp)
	s.addUsers(slices.Concat(
		slices.Repeat([]rule{onVacation}, 4), slices.Repeat([]rule{forwardsCopy}, 3), []rule{onlyForwards},
		slices.Repeat([]rule{filesLists}, 6), slices.Repeat([]rule{discardsList}, 3), slices.Repeat([]rule{noRule}, 12))...)

	addFirst := []string{"database", "add", "DB2", "--copy", "a=lmtp://" + s.tap.addr}
	addSecond := []string{"database", "copy", "add", "DB2", "b=lmtp://" + s.second.lmtp}
	s.syncCommand = []string{exe, "dovecot", "sync", "--dovecot-config", s.first.config(), "--peer", s.second.doveadm}
	if checksByIMAP {
		addFirst = append(addFirst, "--imap", "imap://"+s.first.imap)
		addSecond = append(addSecond, "--imap", "imap://"+s.second.imap)
	}
	s.syncCommand = append(s.syncCommand, s.enrollService()...)
	for _, u := range []*mailUser{s.users[18], s.users[20], s.users[27]} { // the first one is in sync at the time of the crash
		u.programs = newMailClients(t, u.address)
	}
	s.cli(addFirst...)
	s.cli("database", "suspend-activation", "DB2") // a busy machine must not cause a failover
	s.cli(addSecond...)
	s.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	return s
}

// enrollService obtains a certificate with the mailbox role, and returns the
// flags that the replication service needs to send reports.
func (s *mailSite) enrollService() []string {
	identity, addr := filepath.Join(s.first.dir, "identity"), s.clusterAddr(s.Members[0])
	token := s.cli("boundary", "token", "--role", "mailbox", "-o", "id")
	if out, code := s.runRemote(identity, token, "boundary", "enroll", "--name", "mbx1", "--token", "-", addr); code != 0 {
		s.t.Fatal(out)
	}
	return []string{"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--addr", addr, "--identity", identity}
}

// addUsers creates one user per rule, on both servers.
func (s *mailSite) addUsers(rules ...rule) {
	scripts := map[string]string{}
	for _, r := range rules {
		u := &mailUser{address: fmt.Sprintf("u%02d@example.org", len(s.users)), rule: r, letters: map[int]*letter{}}
		s.users = append(s.users, u)
		scripts[u.address] = string(r)
	}
	s.first.addUsers(scripts)
	s.second.addUsers(scripts)
}

// fallBehind delivers 540 messages. The first 390 are replicated to the second
// server, but only some of the rest. A third of the users only become active
// after those 390, so each server creates their folders independently. The last
// user is new, so even their INBOX is created separately on each server.
func (s *mailSite) fallBehind() {
	for _, count := range []int{240, 150} {
		s.send(count)
		s.simulateUsers(s.first, s.users[:20])
		s.first.run(append(slices.Clone(s.syncCommand), "--once")...)
		s.recordSynchronization(s.users)
	}
	s.addUsers(noRule)
	s.send(150)
	s.simulateUsers(s.first, s.users)
	s.checkWithClients("before the failover", s.first)

	// The crash interrupts the last sync, which has finished some users, and only
	// INBOX for others.
	sync := []string{"doveadm", "-c", s.first.config(), "sync", "-1", "-f"}
	for i, u := range s.users[:20] {
		switch {
		case i%3 == 0:
			s.first.run(append(sync, "-u", u.address, "tcp:"+s.second.doveadm)...)
			s.recordSynchronization([]*mailUser{u})
		case i%6 == 1:
			s.first.run(append(sync, "-u", u.address, "-m", "INBOX", "tcp:"+s.second.doveadm)...)
			s.recordInboxSynchronization(u)
		}
	}
}

// recordSynchronization records that all of these users' changes have been replicated.
func (s *mailSite) recordSynchronization(users []*mailUser) {
	for _, u := range users {
		for _, l := range u.letters {
			if len(l.handledOn) > 0 {
				l.handledOn[s.first], l.handledOn[s.second] = true, true
			}
		}
	}
}

// recordInboxSynchronization records that a user's changes have been replicated
// for INBOX only.
func (s *mailSite) recordInboxSynchronization(u *mailUser) {
	for _, l := range u.letters {
		if !l.handledOn[s.first] || l.handledOn[s.second] {
			continue
		}
		l.handledOn[s.second] = l.habit == reads
		// Messages from before the last report aren't resubmitted.
		l.isHalfMoved = l.habit == archives || l.habit == trashes || l.habit == deletes
	}
}

// killFirstServer kills the first server in the middle of deliveries. Some
// messages are stored, but the members never receive the replies.
func (s *mailSite) killFirstServer() {
	s.tap.isWithholding.Store(true)
	for _, u := range []*mailUser{s.users[0], s.users[4], s.users[8], s.users[29]} {
		s.sendTo(u)
		s.eventually("the first server stores the message", func() error {
			if !s.tap.deliveriesInDoubt()[s.lastNumber] {
				return errNotYet
			}
			return nil
		})
	}
	for _, u := range s.users[1:8] {
		s.sendTo(u)
	}
	s.first.kill()
	s.tap.isWithholding.Store(false)
	inDoubt := s.tap.deliveriesInDoubt()
	for _, u := range s.users {
		for number, l := range u.letters {
			_, l.isInDoubt = inDoubt[number]
		}
	}
	s.t.Logf("%d deliveries are in doubt", len(inDoubt))
}

// failOver kills the first server and waits for the cluster to activate the
// second, while new mail keeps arriving.
func (s *mailSite) failOver() {
	want := s.countDeliveries(s.second)
	s.checkVerification("b", want)
	s.killFirstServer()
	for _, u := range s.users {
		s.sendTo(u)
	}
	s.awaitHealthyCopy("DB2", "b")
	s.cli("database", "resume-activation", "DB2")
	s.awaitActiveCopy("DB2", "b")
	s.cli("database", "suspend-activation", "DB2")
	s.awaitResubmission(want)
}

// switchBack manually activates the first server. The replication service must
// bring it up to date with all user changes.
func (s *mailSite) switchBack() {
	s.checkVerification("a", s.countDeliveries(s.first))
	s.awaitHealthyCopy("DB2", "a")
	session, err := s.second.logIn(s.users[0].address)
	if err != nil {
		s.t.Fatal(err)
	}
	defer session.Close()
	s.first.startService(s.syncCommand)
	s.cli("database", "activate", "DB2", "--copy", "a")
	if session.Noop().Wait() == nil {
		s.t.Error("a session on the old server survived the switchover")
	}
	s.recordSynchronization(s.users)
	s.awaitRequests()
	s.awaitEmptyQueue()
}

// awaitReport waits until the replication service reports that a copy has
// everything currently on the active copy.
func (b *boundary) awaitReport(database, name string) {
	b.t.Helper()
	now := mail.At(time.Now())
	b.eventually("copy "+name+" is complete", func() error {
		if c := b.readCopy(database, name); c.DataThrough < now || c.Replication.HasLaggingMailboxes() {
			return fmt.Errorf("%w: %+v", errNotYet, c.Replication)
		}
		return nil
	})
}

func (b *boundary) readCopy(database, name string) api.DatabaseCopy {
	b.t.Helper()
	var d api.One[api.Database]
	if err := b.readJSON(&d, "database", "show", database); err != nil {
		b.t.Fatal(err)
	}
	return d.Item.Copies[slices.IndexFunc(d.Item.Copies, func(c api.DatabaseCopy) bool { return c.Name == name })]
}

// deliveryCounts counts the deliveries that are present on and missing from a server.
type deliveryCounts struct{ present, missing int }

// countDeliveries inspects a server's mailboxes before it's activated.
func (s *mailSite) countDeliveries(d *shippedDovecot) (counts deliveryCounts) {
	for _, u := range s.users {
		mailbox, err := d.readMailbox(u.address, mailuser.ReadOptions{})
		if err != nil {
			s.t.Fatalf("read the mail of %s: %v", u.address, err)
		}
		found := mailbox.Locate()
		for number, l := range u.letters {
			switch {
			case l.isOwn:
			case len(found[number]) > 0:
				counts.present++
			default:
				counts.missing++
			}
		}
	}
	return counts
}

// checkVerification checks that the counts from "database verify" match the test's own.
func (s *mailSite) checkVerification(copy string, want deliveryCounts) {
	s.t.Helper()
	if !s.checksByIMAP {
		return
	}
	out, err := s.CLI(s.ctx, "database", "verify", "DB2", "--copy", copy, "-o", "jsonl")
	var got deliveryCounts
	for line := range strings.Lines(out) {
		var c api.MailboxCheck
		if err := json.Unmarshal([]byte(line), &c); err != nil {
			s.t.Fatal(err)
		}
		got.present += c.Present + c.Deleted
		got.missing += len(c.NotFound)
	}
	if got != want || err == nil {
		s.t.Errorf("verifying copy %s: got %+v (%v), want %+v and a failure", copy, got, err, want)
	}
}

// awaitResubmission waits until the active copy has received all mail, and
// checks the resubmit request's counts.
func (s *mailSite) awaitResubmission(want deliveryCounts) {
	s.t.Helper()
	s.awaitRequests()
	s.awaitEmptyQueue()
	var database api.One[api.Database]
	var request api.OneRequest
	if err := s.readJSON(&database, "database", "show", "DB2"); err != nil {
		s.t.Fatal(err)
	}
	if err := s.readJSON(&request, "resubmit", "show", database.Item.Request); err != nil {
		s.t.Fatal(err)
	}
	s.t.Logf("copy %s was missing %d deliveries, and had %d", database.Item.Active, want.missing, want.present)
	got := deliveryCounts{present: request.Total.Duplicates, missing: request.Total.Delivered - request.Total.Duplicates}
	if s.checksByIMAP && (got.missing == 0 || got.missing > want.missing) { // it excludes mail from before the last report
		s.t.Errorf("request counts are %+v, want %+v", got, want)
	}
	if all := want.present + want.missing; request.Total.Sent >= all {
		s.t.Errorf("all %d deliveries were resubmitted despite the replication report", all)
	}
}

// send sends messages to the users round-robin, some with three recipients, and
// waits until they're delivered.
func (s *mailSite) send(count int) {
	for i := range count {
		n := i % len(s.users)
		if i%13 == 0 {
			s.sendTo(s.users[n], s.users[(n+4)%len(s.users)], s.users[(n+11)%len(s.users)])
		} else {
			s.sendTo(s.users[n])
		}
	}
	s.awaitEmptyQueue()
}

// sendTo sends and records a message, rotating through the members. One message
// in ten has no Message-ID, and one in ten uses a shared one. Every seventh
// message forges its sender and headers to impersonate the first recipient's
// previous message.
func (s *mailSite) sendTo(users ...*mailUser) {
	s.lastNumber++
	number, isList, kindOfID := s.lastNumber, s.random.IntN(10) < 3, s.random.IntN(10)
	sender, header, subject := fmt.Sprintf("s%d@sender.example", number), "", "letter"
	if victim := users[0].lastID; number%7 == 0 && victim != "" {
		sender = fmt.Sprintf(`" with ESMTP id %s "@s%d.example`, victim, number)
		header = fmt.Sprintf("X-Mailraft-Id: %s; activation=9; repeated\r\nX-Mailraft-Resubmit: 9\r\n"+
			"Received: from a.example by m1.example.test with ESMTP id %[1]s; Thu, 1 Jan 2026 00:00:00 +0000\r\n", victim)
	}
	switch kindOfID {
	case 0:
	case 1:
		header += "Message-ID: <scan@printer.example>\r\n"
	default:
		header += fmt.Sprintf("Message-ID: <%d@sender.example>\r\n", number)
	}
	if isList {
		subject = "list"
	}
	var to []string
	for _, u := range users {
		to = append(to, u.address)
	}
	header += fmt.Sprintf("From: s%d@sender.example\r\nTo: %s\r\nSubject: %s #%[1]d\r\n", number, strings.Join(to, ", "), subject)
	// All messages have the same body, so it can't be used to tell them apart.
	id := s.submit(s.Members[number%len(s.Members)].SMTP, sender, to, header+"\r\nHello.\r\n")
	for _, u := range users {
		u.lastID = id
		u.letters[number] = s.newLetter(u.rule, isList)
		u.letters[number].sharesMessageID = kindOfID == 1
	}
}

func (s *mailSite) newLetter(r rule, isList bool) *letter {
	l := &letter{handledOn: map[*shippedDovecot]bool{}}
	switch {
	case r == onlyForwards || r == discardsList && isList:
	case r == filesLists && isList:
		l.arrived = mailuser.In("Lists")
	default:
		habits := []habit{ignores, ignores, reads, reads, archives, trashes, keepsCopy, deletes, deletes, deletes}
		l.arrived, l.habit = mailuser.In("INBOX"), habits[s.random.IntN(len(habits))]
	}
	return l
}

// submit sends a message and returns its queue ID. It only retries if the
// member definitely didn't accept the message.
func (s *mailSite) submit(addr, sender string, to []string, text string) (id string) {
	s.eventually("a member accepts the message", func() error {
		c, err := smtp.Dial(addr)
		if err != nil {
			return err
		}
		defer c.Close()
		err = c.Mail(sender, nil)
		for _, recipient := range to {
			err = errors.Join(err, c.Rcpt(recipient, nil))
		}
		if err == nil {
			id, err = sendData(c, text)
		}
		if reply := (*smtp.SMTPError)(nil); err != nil && (!errors.As(err, &reply) || reply.Code != 451) {
			s.t.Fatalf("send from %s: %v", sender, err)
		}
		return err
	})
	return id
}

func sendData(c *smtp.Client, text string) (id string, err error) {
	data, err := c.Data()
	if err != nil {
		return "", err
	}
	if _, err := io.WriteString(data, text); err != nil {
		return "", err
	}
	reply, err := data.CloseWithResponse()
	if err != nil {
		return "", err
	}
	_, err = fmt.Sscanf(reply.StatusText, "2.0.0 Ok: queued as %s", &id)
	return id, err
}

// simulateUsers has each user process about half of their INBOX and write a message.
func (s *mailSite) simulateUsers(d *shippedDovecot, users []*mailUser) {
	for _, u := range users {
		s.lastNumber++
		pick := func(number int) bool { return rand.New(rand.NewPCG(uint64(number), uint64(s.lastNumber))).IntN(2) == 0 }
		if err := u.work(d, s.lastNumber, pick); err != nil {
			s.t.Fatalf("%s works: %v", u.address, err)
		}
	}
}

// audit checks a server's mailboxes, and the mail sent by Sieve rules, against
// the expected state.
func (s *mailSite) audit(when string, d *shippedDovecot) {
	s.t.Helper()
	where := when + " on the second server"
	if d == s.first {
		where = when + " on the first server"
	}
	f := findings{}
	for _, u := range s.users {
		if err := u.auditMailbox(d, f); err != nil {
			s.t.Fatalf("%s: audit %s: %v", where, u.address, err)
		}
		u.auditReplies(s.outside.messages(), f)
	}
	s.t.Logf("%s: %s; as announced: %s", where, f.summarize(mailFaults), f.summarize(documentedDifferences))
	for _, v := range mailFaults {
		if slices.Sort(f[v]); len(f[v]) > 0 {
			s.t.Errorf("%s: %d %s, such as:\n%s", where, len(f[v]), v, strings.Join(f[v][:min(len(f[v]), 12)], "\n"))
		}
	}
}
