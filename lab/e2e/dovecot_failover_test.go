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
	"mailraft/lab/mailuser"
)

// A mailbox server dies while its replica is behind and deliveries are in flight. Users work on the second server.
// The first one returns, and is activated again before it has all mail. At each stage, each user must have exactly
// the mail that the record of the test expects, also in mail programs with a cache, and no rule may have sent mail twice.
//
// The members learn what a mailbox has by IMAP.
func TestMailboxServerDiesWithIMAP(t *testing.T) {
	t.Parallel()
	startMailSite(t, true).failOverAndReturn()
}

// This is the same scenario for a site that gives the members no password. The check in Sieve discards what a mailbox has.
func TestMailboxServerDiesWithSieve(t *testing.T) {
	t.Parallel()
	startMailSite(t, false).failOverAndReturn()
}

func (s *mailSite) failOverAndReturn() {
	s.fallBehind()
	s.failOver()
	s.audit("after the failover", s.second)
	s.judgeByPrograms("after the failover", s.second)

	s.send(30)
	s.letUsersWork(s.second, s.users)
	s.first.restart()
	service := s.first.startService(s.syncCommand)
	s.awaitReport("DB2", "a")
	service.kill()
	s.recordSynchronization(s.users)
	s.audit("after the return", s.second)
	s.audit("after the return", s.first)
	s.judgeByPrograms("after the return", s.second)

	s.send(60)
	s.letUsersWork(s.second, s.users)
	s.judgeByPrograms("before the planned switch", s.second)
	s.switchBack()
	s.audit("after the planned switch", s.first)
	s.send(30)
	s.judgeByPrograms("after the planned switch", s.first)

	s.letUsersWork(s.first, s.users)
	s.awaitReport("DB2", "b")
	service.kill()
	s.recordSynchronization(s.users)
	s.audit("at the end", s.first)
	s.audit("at the end", s.second)
	s.checkSameState()
}

// mailSite is a boundary with the database DB2 on two Dovecots, and their users.
type mailSite struct {
	*boundary
	asksByIMAP    bool
	first, second *shippedDovecot // copies a and b
	tap           *lmtpTap        // between the members and the first server
	outside       *sink           // gets the vacation replies and the redirects
	syncCommand   []string        // runs the service on the first server

	users      []*mailUser
	lastNumber int // in the subject of the latest message
	random     *rand.Rand
}

func startMailSite(t *testing.T, asksByIMAP bool) *mailSite {
	s := &mailSite{asksByIMAP: asksByIMAP, outside: startSink(t), random: rand.New(rand.NewPCG(1, 1))}
	options := loopback.Options{Params: map[string]string{
		"failover-after": "2s", "replication-slack": "1s", "retry-schedule": "1s",
		"shadow-resubmit-time-span": "10m", // a busy machine must not cause a takeover
	}}
	if asksByIMAP {
		password := filepath.Join(t.TempDir(), "password")
		writeText(t, password, dovecotPassword, 0o600)
		options.Edit = func(_ int, text string) string {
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
	if asksByIMAP {
		addFirst = append(addFirst, "--imap", "imap://"+s.first.imap)
		addSecond = append(addSecond, "--imap", "imap://"+s.second.imap)
	}
	s.syncCommand = append(s.syncCommand, s.enrollService()...)
	for _, u := range []*mailUser{s.users[18], s.users[20], s.users[27]} { // the crash finds the first one synchronized
		u.programs = newMailPrograms(t, u.address)
	}
	s.cli(addFirst...)
	s.cli("database", "suspend-activation", "DB2") // a busy machine must not cause a failover
	s.cli(addSecond...)
	s.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	return s
}

// enrollService gets a certificate of the role mailbox, and returns the flags with which the service reports.
func (s *mailSite) enrollService() []string {
	identity, addr := filepath.Join(s.first.dir, "identity"), s.clusterAddr(s.Members[0])
	token := s.cli("boundary", "token", "--role", "mailbox", "-o", "id")
	if out, code := s.runRemote(identity, token, "boundary", "enroll", "--name", "mbx1", "--token", "-", addr); code != 0 {
		s.t.Fatal(out)
	}
	return []string{"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--addr", addr, "--identity", identity}
}

// addUsers creates a user with each rule on both servers.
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

// fallBehind delivers 540 messages, of which the second server gets the first 390, and then only some.
// A third of the users begin to work only after that, so that each server creates its own folders for them.
// The last user is new, and gets even a separate INBOX on each server.
func (s *mailSite) fallBehind() {
	for _, count := range []int{240, 150} {
		s.send(count)
		s.letUsersWork(s.first, s.users[:20])
		s.first.run(append(slices.Clone(s.syncCommand), "--once")...)
		s.recordSynchronization(s.users)
	}
	s.addUsers(noRule)
	s.send(150)
	s.letUsersWork(s.first, s.users)
	s.judgeByPrograms("before the failover", s.first)

	// The crash cuts the last synchronization short. It has finished some users, and only the INBOX of others.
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

// recordSynchronization records that both servers know all that these users have done.
func (s *mailSite) recordSynchronization(users []*mailUser) {
	for _, u := range users {
		for _, l := range u.letters {
			if len(l.handledOn) > 0 {
				l.handledOn[s.first], l.handledOn[s.second] = true, true
			}
		}
	}
}

// recordInboxSynchronization records that the second server knows what a user has done to INBOX, but not to other folders.
func (s *mailSite) recordInboxSynchronization(u *mailUser) {
	for _, l := range u.letters {
		if !l.handledOn[s.first] || l.handledOn[s.second] {
			continue
		}
		l.handledOn[s.second] = l.habit == reads
		// A message from before the last report is not sent again.
		l.isHalfMoved = l.habit == archives || l.habit == trashes || l.habit == deletes
	}
}

// killFirstServer kills the first server while it stores messages. It has stored some whose replies never reach the members.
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

// failOver kills the first server, and lets the boundary activate the second one. New mail arrives meanwhile.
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

// switchBack activates the first server, as an administrator does. The service must bring it all that users have done.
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
		s.t.Error("a session on the old server has survived the planned switch")
	}
	s.recordSynchronization(s.users)
	s.awaitRequests()
	s.awaitEmptyQueue()
}

// awaitReport waits until the service has reported that a copy has all that the active one has now.
func (b *boundary) awaitReport(database, name string) {
	b.t.Helper()
	now := mail.At(time.Now())
	b.eventually("copy "+name+" is complete", func() error {
		if c := b.readCopy(database, name); c.DataThrough < now || c.Replication.NeedsRepair() {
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

// deliveryCounts divides the deliveries into those that a server has, and those that it lacks.
type deliveryCounts struct{ present, missing int }

// countDeliveries reads the mailboxes of a server before its activation.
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

// checkVerification checks that "database verify" finds the same counts as the test.
func (s *mailSite) checkVerification(copy string, want deliveryCounts) {
	s.t.Helper()
	if !s.asksByIMAP {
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
		s.t.Errorf("the verification of copy %s counts %+v (%v), want %+v and a failure", copy, got, err, want)
	}
}

// awaitResubmission waits until the active copy has got all mail, and checks the counts of its request.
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
	s.t.Logf("copy %s lacked %d deliveries, and had %d", database.Item.Active, want.missing, want.present)
	got := deliveryCounts{present: request.Total.Duplicates, missing: request.Total.Delivered - request.Total.Duplicates}
	if s.asksByIMAP && (got.missing == 0 || got.missing > want.missing) { // it leaves out the mail from before the last report
		s.t.Errorf("the request counts %+v, want %+v", got, want)
	}
	if all := want.present + want.missing; request.Total.Sent >= all {
		s.t.Errorf("all %d deliveries were sent again, although the service has reported", all)
	}
}

// send sends messages to the users in turn, some of them to three users. It waits until they are delivered.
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

// sendTo sends a message through the members in turn, and records it. A tenth of the messages has no Message-ID,
// and a tenth shares one. Every seventh pretends in all ways to be the previous message of its first recipient.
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
	// All messages have the same body, so that it does not tell them apart.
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

// submit sends a message, and returns its queue id. It tries again only if the member has certainly not accepted it.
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

// letUsersWork lets each user handle about half of the mail in INBOX, and write a message.
func (s *mailSite) letUsersWork(d *shippedDovecot, users []*mailUser) {
	for _, u := range users {
		s.lastNumber++
		pick := func(number int) bool { return rand.New(rand.NewPCG(uint64(number), uint64(s.lastNumber))).IntN(2) == 0 }
		if err := u.work(d, s.lastNumber, pick); err != nil {
			s.t.Fatalf("%s works: %v", u.address, err)
		}
	}
}

// audit compares the mailboxes on a server, and the mail that the rules have sent, with the record.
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
	s.t.Logf("%s: %s; as announced: %s", where, f.summarize(mailFaults), f.summarize(announcedDifferences))
	for _, v := range mailFaults {
		if slices.Sort(f[v]); len(f[v]) > 0 {
			s.t.Errorf("%s: %d %s, such as:\n%s", where, len(f[v]), v, strings.Join(f[v][:min(len(f[v]), 12)], "\n"))
		}
	}
}
