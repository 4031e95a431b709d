//go:build e2e

package e2e

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/smtp"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/mail"
	"mailraft/lab/internal/mailuser"
)

var (
	pairSeed     = flag.Uint64("pair-seed", 1, "`number` from which the random tests of a pair draw their faults and actions")
	pairEpisodes = flag.Int("pair-episodes", 7, "`number` of faults in TestPairUnderRandomFaults; 14 has each kind once")
)

// TestPairUnderRandomFaults injects faults into both servers of a real Dovecot
// pair while users are active and replication is running. After each fault, its
// only intervention is to recover the mailboxes listed by "mailraft dovecot
// quarantine". It then checks the guarantees in docs/pair/failover.md:
//
//   - Any message that an undamaged server or the Safety Net had is in a folder
//     on both servers, unless a user deleted it.
//   - Damage on the passive server never affects the active one.
//   - The passive server has everything that the reports claim it has.
//   - UIDs are never reused and HIGHESTMODSEQ never decreases, unless the
//     active server was damaged.
func TestPairUnderRandomFaults(t *testing.T) {
	t.Parallel()
	for n, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			p := startRandomPair(t, format, rand.New(rand.NewPCG(*pairSeed, uint64(n))))
			faults := p.listFaults()
			order := rand.New(rand.NewPCG(*pairSeed, 0)).Perm(len(faults))
			for episode := range *pairEpisodes {
				f := faults[order[(episode+n*len(faults)/2)%len(faults)]] // even a short run of both formats covers every kind
				t.Logf("seed %d, episode %d: %s; copy %s is active", *pairSeed, episode, f.name, p.names[p.active])
				p.work()
				f.happen()
				p.settle()
				if p.audit(); t.Failed() {
					return
				}
			}
		})
	}
}

// randomPair is a cluster with a Dovecot pair, and the mail its users are
// expected to have.
type randomPair struct {
	*boundary
	random  *rand.Rand
	servers [2]*shippedDovecot // the service runs on the first one
	names   [2]string
	active  int
	command []string
	service *syncService

	users      []string
	messages   map[int]*randomMessage // by the number in the subject
	history    mailuser.History
	isReplaced map[string]bool // by user: Work was deleted since the last round
	isDamaged  [2]bool         // by server, until the test has opened all its messages
	wasDamaged [2]bool         // by server, at any time
}

type randomMessage struct {
	user       string
	isReceived bool
	// isOptional means that the user deleted the message, or that a fault
	// destroyed its only copy and it isn't in the Safety Net.
	isOptional bool
	// isJustMoved means that the last move may not have been seen by a round
	// yet. Losing the file would then look like a deletion.
	isJustMoved bool
	events      []string // user actions and faults that affected it, for failure messages
}

// recordEvent adds an event to a message's history.
func (p *randomPair) recordEvent(number int, event string) {
	l := p.messages[number]
	l.events = append(l.events, fmt.Sprintf("%s %s while %s was active;", time.Now().Format("04:05.000"), event, p.names[p.active]))
}

func startRandomPair(t *testing.T, format string, random *rand.Rand) *randomPair {
	params := map[string]string{"failover-after": "2s", "replication-slack": "1s", "retry-schedule": "1s"}
	p := &randomPair{
		boundary: startWithOptions(t, loopback.Options{Members: 1, Params: params}), random: random, names: [2]string{"a", "b"},
		users: []string{"ann@example.org", "bob@example.org"}, messages: map[int]*randomMessage{},
		history: mailuser.History{AllowsNewValidity: true}, isReplaced: map[string]bool{},
	}
	for i := range p.servers {
		p.servers[i] = startShippedDovecot(p.ctx, t, dovecotSite{format: format, hasOwnIndex: true, settings: "mdbox_rotate_size = 1k\n"})
		p.servers[i].addUsers(map[string]string{p.users[0]: "", p.users[1]: ""})
	}
	a, b := p.servers[0], p.servers[1]
	p.cli("database", "add", "DB2", "--copy", "a=lmtp://"+a.lmtp, "--copy", "b=lmtp://"+b.lmtp)
	p.cli("database", "suspend-activation", "DB2") // a busy machine must not cause a failover
	p.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	p.command = []string{exe, "dovecot", "sync", "--dovecot-config", a.config(), "--peer", b.doveadm,
		"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--socket", p.Members[0].Socket}
	p.service = a.startService(p.command)
	p.work()
	p.settle()
	return p
}

type fault struct {
	name   string
	happen func()
}

func (p *randomPair) listFaults() []fault {
	faults := []fault{
		{name: "the service is killed", happen: func() {
			time.Sleep(time.Duration(p.random.IntN(1000)) * time.Millisecond)
			p.service.kill()
			p.work()
			p.service = p.servers[0].startService(p.command)
		}},
		{name: "planned switch", happen: p.switchOver},
		{name: "failover", happen: func() { p.failOver(func(int) {}) }},
		{name: "two failovers without a merge", happen: func() {
			p.service.kill()
			p.failOver(func(int) {})
			p.service.kill()
			p.failOver(func(int) {})
		}},
		{name: "failover, and back by a planned switch", happen: func() {
			p.failOver(func(int) {})
			p.switchOver()
		}},
	}
	for _, d := range []struct {
		name    string
		prepare func(server int) (damage func(server int))
	}{
		{"loses a file", func(int) func(int) { return p.loseFile }},
		{"loses its volume", func(int) func(int) { return p.loseVolume }},
		{"is rolled back", p.takeSnapshot},
	} {
		faults = append(faults,
			fault{name: "the passive server " + d.name, happen: func() { p.damagePassive(d.prepare(1 - p.active)) }},
			fault{name: "the active server " + d.name, happen: func() { p.damageActive(d.prepare(p.active)) }},
			fault{name: "failover, and the old server " + d.name, happen: func() {
				damage := d.prepare(p.active)
				p.failOver(func(server int) { p.damage(server, damage) })
			}})
	}
	return faults
}

func (p *randomPair) awaitResubmissions() {
	p.eventually("all requests have finished", func() error {
		if open := p.cli("resubmit", "list", "-o", "id"); open != "" {
			return fmt.Errorf("%w: %s", errNotYet, open)
		}
		return nil
	})
}

// stop kills a server, along with the replication service if it runs there.
func (p *randomPair) stop(server int) {
	if server == 0 {
		p.service.kill()
	}
	p.servers[server].kill()
}

func (p *randomPair) start(server int) {
	p.servers[server].restart()
	if p.service.cmd.ProcessState != nil {
		p.service = p.servers[0].startService(p.command)
	}
}

// failOver kills the active server, lets users work on the other one, then
// restarts the old server.
func (p *randomPair) failOver(whileDown func(server int)) {
	old := p.active
	p.awaitHealthyCopy("DB2", p.names[1-old])
	p.stop(old)
	whileDown(old)
	p.active = 1 - old
	p.cli("database", "activate", "DB2", "--copy", p.names[p.active], "--force")
	p.work()
	p.awaitResubmissions()
	p.start(old)
}

func (p *randomPair) switchOver() {
	p.settle()
	p.awaitHealthyCopy("DB2", p.names[1-p.active])
	p.awaitHealthyCopy("DB2", p.names[p.active])
	p.work()
	before := p.listWithoutDuplicates()
	p.active = 1 - p.active
	p.cli("database", "activate", "DB2", "--copy", p.names[p.active])
	if after := p.list(p.active); !slices.Equal(after, before) {
		p.t.Errorf("before the switchover, users had\n%v\nbut now have\n%v", before, after)
	}
	p.awaitResubmissions()
	p.work()
}

func (p *randomPair) damagePassive(damage func(server int)) {
	before := p.listWithoutDuplicates()
	p.stop(1 - p.active)
	p.damage(1-p.active, damage)
	p.start(1 - p.active)
	if recovered := p.settle(); recovered > 0 {
		p.t.Error("damage on the passive server required manual intervention")
	}
	if after := p.list(p.active); !slices.Equal(after, before) {
		p.t.Errorf("before the passive server was damaged, users had\n%v\nbut now have\n%v", before, after)
	}
}

// damageActive damages the active server while the replication service is
// running. Mail that only that server had must be restored from the Safety Net.
func (p *randomPair) damageActive(damage func(server int)) {
	p.servers[p.active].kill()
	p.damage(p.active, damage)
	p.start(p.active)
	p.history.Reset()
	p.settle()
	for _, user := range p.users {
		p.cli("resubmit", "add", "--recipient", user)
	}
	p.awaitResubmissions()
	p.work()
}

// damage damages a stopped server, and records which messages may now be missing.
func (p *randomPair) damage(server int, damage func(server int)) {
	survivors := p.list(1 - server)
	for number, l := range p.messages {
		hasCopy := slices.ContainsFunc(survivors, func(m listed) bool { return m.number == number && m.folder != expunged })
		l.isOptional = l.isOptional || !hasCopy && !l.isReceived
	}
	damage(server)
	p.isDamaged[server], p.wasDamaged[server] = true, true
}

func (p *randomPair) loseFile(server int) {
	for range 100 {
		number := p.random.IntN(len(p.messages))
		l := p.messages[number]
		mayBeLost := !l.isOptional && !l.isJustMoved
		if mayBeLost && p.servers[server].loseFile(l.user, fmt.Sprintf("letter #%d", number)) > 0 {
			p.recordEvent(number, "lost on "+p.names[server])
			return
		}
	}
	p.t.Fatal("there is no file to lose")
}

// loseVolume deletes all users' mail. Half the time the indexes survive, as if
// they were on another disk.
func (p *randomPair) loseVolume(server int) {
	losesIndexes := p.random.IntN(2) == 0
	for _, user := range p.users {
		os.RemoveAll(p.servers[server].home(user))
		if losesIndexes {
			os.RemoveAll(p.servers[server].indexDir(user))
		}
	}
}

// takeSnapshot snapshots a server's disks, lets users keep working, and returns
// a function that restores the snapshot.
func (p *randomPair) takeSnapshot(server int) func(int) {
	dir := p.servers[server].dir
	p.settle()
	p.stop(server)
	runCommand(p.t, "cp", "-a", dir+"/mail", dir+"/snapshot")
	p.start(server)
	p.work()
	p.settle()
	p.work()
	return func(int) { runCommand(p.t, "sh", "-ec", `rm -rf "$0/mail"; mv "$0/snapshot" "$0/mail"`, dir) }
}

// work delivers mail to each user, who then makes a few changes on the active server.
func (p *randomPair) work() {
	for _, user := range p.users {
		for range 2 {
			number := len(p.messages)
			p.messages[number] = &randomMessage{user: user, isReceived: true}
			p.eventually("the member accepts mail", func() error {
				return smtp.SendMail(p.Members[0].SMTP, nil, "s@sender.example", []string{user}, []byte(formatRandomMessage(number)))
			})
		}
	}
	p.awaitEmptyQueue()
	for _, user := range p.users {
		var c *mailuser.Session
		p.eventually("the user logs in", func() (err error) { // the server may be closed after a switchover
			c, err = p.servers[p.active].logIn(user)
			return err
		})
		for range 4 {
			known := len(p.messages)
			err := p.act(c, user)
			if err == nil {
				continue
			}
			// Dovecot closes a session when it repairs the index, which can be long after
			// the damage.
			if !p.wasDamaged[p.active] || !errors.Is(err, io.ErrUnexpectedEOF) {
				p.t.Fatalf("%s works: %v", user, err)
			}
			if sent := p.messages[known]; sent != nil {
				sent.isOptional = true
			}
			break
		}
		_ = c.Logout().Wait()
		c.Close()
	}
	p.checkUIDs()
}

func formatRandomMessage(number int) string {
	return fmt.Sprintf("Subject: letter #%d\r\n\r\n%s", number, strings.Repeat("Each message fills a file of mdbox.\r\n", 30))
}

// act performs one random user action.
func (p *randomPair) act(c *mailuser.Session, user string) error {
	folders := []string{"INBOX", "Work", "Sent"}
	source, target := folders[max(p.random.IntN(5)-2, 0)], folders[p.random.IntN(3)]
	action, pick := p.random.IntN(12), p.random.IntN(1000)
	folder, err := c.ReadFolder(c.EnsureFolder(source), mailuser.ReadOptions{})
	messages := folder.Messages
	if err != nil || len(messages) == 0 || action < 3 {
		p.messages[len(p.messages)] = &randomMessage{user: user}
		p.recordEvent(len(p.messages)-1, "saved")
		return c.Save(c.EnsureFolder("Sent"), []byte(formatRandomMessage(len(p.messages)-1)))
	}
	m := messages[pick%len(messages)]
	switch {
	case action < 5 && m.IsRead:
		return c.RemoveFlag(imap.FlagSeen, m.UID)
	case action < 5:
		return c.AddFlag(imap.FlagSeen, m.UID)
	case action < 8 && source != target:
		p.messages[m.Number].isJustMoved = true
		p.recordEvent(m.Number, "moved from "+source+" to "+target)
		return c.MoveTo(c.EnsureFolder(target), m.UID)
	case action == 11 && source == "Work":
		for _, m := range messages {
			p.messages[m.Number].isOptional = true
		}
		p.isReplaced[user] = true
		err = errors.Join(c.Unselect().Wait(), c.Delete(source).Wait())
		if err != nil && strings.Contains(err.Error(), "added to mailbox during deletion") {
			return nil // Dovecot keeps a folder that gets mail meanwhile, such as the surviving duplicate; there's no error code for this
		}
		return err
	}
	p.messages[m.Number].isOptional = true
	return c.Remove(m.UID)
}

// listed is a message in a folder.
type listed struct {
	user, folder string
	uid          imap.UID
	number       int
	isRead       bool
}

// read returns a user's mailbox. It opens every message so that Dovecot notices
// lost mdbox files, which could take the replication service up to a day.
func (p *randomPair) read(server int, user string) (mailbox mailuser.Mailbox) {
	p.eventually("the mailbox can be read", func() (err error) {
		mailbox, err = p.servers[server].readMailbox(user, mailuser.ReadOptions{WithText: true, WithModSeq: true})
		return err
	})
	return mailbox
}

// list returns all users' messages on a server.
func (p *randomPair) list(server int) (all []listed) {
	for _, user := range p.users {
		for _, f := range p.read(server, user) {
			for _, m := range f.Messages {
				all = append(all, listed{user: user, folder: f.Name, uid: m.UID, number: m.Number, isRead: m.IsRead})
			}
		}
	}
	return withoutRedundantTombstones(all)
}

// withoutRedundantTombstones filters out tombstones for messages that are in a
// folder or have a later tombstone. The replication service may remove these at
// any time.
func withoutRedundantTombstones(all []listed) []listed {
	return slices.DeleteFunc(slices.Clone(all), func(m listed) bool {
		replaces := func(other listed) bool {
			return other.number == m.number && (other.folder != expunged || other.uid > m.uid)
		}
		return m.folder == expunged && slices.ContainsFunc(all, replaces)
	})
}

// listWithoutDuplicates lists the messages on the active server. If a user has
// just moved two duplicates into the same folder, it first waits for a round to
// remove one.
func (p *randomPair) listWithoutDuplicates() []listed {
	all, isShown := p.list(p.active), map[listed]bool{}
	for _, m := range all {
		name := listed{folder: m.folder, number: m.number}
		if isShown[name] && m.folder != expunged {
			p.settle()
			return p.list(p.active)
		}
		isShown[name] = true
	}
	return all
}

// checkUIDs checks the active server's UIDs against everything users have seen
// so far on either server.
func (p *randomPair) checkUIDs() {
	for _, user := range p.users {
		for _, folder := range p.read(p.active, user) {
			if folder.Name == "Work" && p.isReplaced[user] {
				continue // a push in progress can give it the deleted folder's UIDVALIDITY, until the push is verified
			}
			if err := errors.Join(p.history.CheckModSeq(folder), p.history.CheckUIDs(folder)); err != nil {
				p.t.Error(err)
			}
		}
	}
}

// settle waits until the passive server is reported to be in sync, and returns
// the number of mailboxes it had to recover first.
func (p *randomPair) settle() (recovered int) {
	passive, host := 1-p.active, syncPeer{p.servers[0]}
	for _, server := range []int{0, 1} {
		if p.isDamaged[server] {
			p.list(server)
			p.isDamaged[server] = false
		}
	}
	p.awaitEmptyQueue()
	p.eventually("the service has started", func() error {
		_, err := host.decide("quarantine")
		return err
	})

	now, isOverLimit := mail.At(time.Now()), false
	p.eventually("the passive server is in sync", func() error {
		c := p.readCopy("DB2", p.names[passive])
		for _, row := range host.listQuarantine() {
			// The test damages mailboxes so often that they can hit the reseed limit.
			state, _ := os.ReadFile(host.dir + "/run/mailraft/mailboxes/" + strings.Fields(row)[0] + ".json")
			isOverLimit = isOverLimit || strings.Contains(string(state), `"IsOverLimit":true`)

			// The list may predate a recovery, in which case the command fails.
			out, err := host.decide("recover", strings.Fields(row)[0])
			p.t.Logf("%s: %s: %v; the report has %+v", row, out, err, c.Replication.Failed)
			if !isOverLimit {
				recovered++
			}
			now = mail.At(time.Now())
		}
		if c.DataThrough < now || c.Replication.Failures > 0 || c.Replication.Unseeded || c.Replication.Exceptions != nil {
			return fmt.Errorf("%w: %+v", errNotYet, c.Replication)
		}
		return nil
	})
	for _, l := range p.messages {
		l.isJustMoved = false
	}
	clear(p.isReplaced)
	return recovered
}

// audit checks that both servers have all the mail, as the last report claimed
// for the passive one.
func (p *randomPair) audit() {
	onActive, onPassive := p.list(p.active), p.list(1-p.active)
	if !slices.Equal(onActive, onPassive) {
		p.t.Errorf("the passive server is reported as in sync, but has\n%v\nwhile the active one has\n%v", onPassive, onActive)
	}
	for _, user := range p.users {
		for _, d := range mailuser.Audit(p.read(p.active, user).Without(expunged), p.expectMail(user)) {
			p.t.Errorf("%s %v: %+v; users have\n%v", user, d, p.messages[d.Number], onActive)
		}
	}
	p.checkUIDs()
}

// expectMail returns a user's expected mail. It doesn't specify folders,
// because a fault can undo a move.
func (p *randomPair) expectMail(user string) mailuser.Record {
	record := mailuser.Record{}
	for number, l := range p.messages {
		switch {
		case l.user != user:
		case l.isOptional:
			record[number] = mailuser.Expectation{Match: mailuser.Unknown}
		default:
			record[number] = mailuser.Expectation{Match: mailuser.Somewhere}
		}
	}
	return record
}
