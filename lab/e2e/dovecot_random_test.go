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
	"mailraft/lab/mailuser"
)

var (
	pairSeed     = flag.Uint64("pair-seed", 1, "`number` from which the random tests of a pair draw their faults and actions")
	pairEpisodes = flag.Int("pair-episodes", 7, "`number` of faults in TestPairUnderRandomFaults; 14 has each kind once")
)

// Users work on a pair of real Dovecots while the service runs, and faults hit either server. After each fault, the test does
// only recover the mailboxes that "mailraft dovecot quarantine" lists. Then it checks the promises of docs/operations/failover.md:
//
//   - Each message that no user has deleted, and that an undamaged server or the Safety Net had, is in a folder on both servers.
//   - Damage on the passive server has changed nothing on the active one.
//   - The passive server has all that a report claims.
//   - A UID has never named two messages, and HIGHESTMODSEQ has never fallen, unless the active server was damaged.
func TestPairUnderRandomFaults(t *testing.T) {
	t.Parallel()
	for n, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			p := startRandomPair(t, format, rand.New(rand.NewPCG(*pairSeed, uint64(n))))
			faults := p.listFaults()
			order := rand.New(rand.NewPCG(*pairSeed, 0)).Perm(len(faults))
			for episode := range *pairEpisodes {
				f := faults[order[(episode+n*len(faults)/2)%len(faults)]] // a short run of both formats has all kinds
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

// randomPair is a boundary with a pair of Dovecots, and the record of what its users should have.
type randomPair struct {
	*boundary
	random  *rand.Rand
	servers [2]*shippedDovecot // the service runs on the first one
	names   [2]string
	active  int
	command []string
	service *syncService

	users      []string
	letters    map[int]*randomLetter // by the number in the subject
	history    mailuser.History
	isReplaced map[string]bool // by user: Work was deleted, and no round has followed
	isDamaged  [2]bool         // by server, until the test has opened all its messages
	wasDamaged [2]bool         // by server, at any time
}

type randomLetter struct {
	user       string
	isReceived bool
	// isOptional means that the user has deleted it, or that a fault has destroyed its only copy, and the Safety Net has none.
	isOptional bool
	// isJustMoved means that no round may have seen its last move. The loss of its file would then look like a deletion.
	isJustMoved bool
	story       []string // what its user and the faults have done with it, for the message of a failure
}

// tell adds an event to the story of a letter.
func (p *randomPair) tell(number int, event string) {
	l := p.letters[number]
	l.story = append(l.story, fmt.Sprintf("%s %s while %s was active;", time.Now().Format("04:05.000"), event, p.names[p.active]))
}

func startRandomPair(t *testing.T, format string, random *rand.Rand) *randomPair {
	params := map[string]string{"failover-after": "2s", "replication-slack": "1s", "retry-schedule": "1s"}
	p := &randomPair{
		boundary: startWithOptions(t, loopback.Options{Members: 1, Params: params}), random: random, names: [2]string{"a", "b"},
		users: []string{"ann@example.org", "bob@example.org"}, letters: map[int]*randomLetter{},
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
	p.eventually("all requests have ended", func() error {
		if open := p.cli("resubmit", "list", "-o", "id"); open != "" {
			return fmt.Errorf("%w: %s", errNotYet, open)
		}
		return nil
	})
}

// stop kills a server, with the service if it runs there.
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

// failOver kills the active server, and lets users work on the other one. Then the old server returns.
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
		p.t.Errorf("before the planned switch, users had\n%v\nand now\n%v", before, after)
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
		p.t.Error("damage on the passive server has needed an administrator")
	}
	if after := p.list(p.active); !slices.Equal(after, before) {
		p.t.Errorf("before the damage on the passive server, users had\n%v\nand now\n%v", before, after)
	}
}

// damageActive damages the active server while the service runs. The Safety Net must bring what only that server had.
func (p *randomPair) damageActive(damage func(server int)) {
	p.servers[p.active].kill()
	p.damage(p.active, damage)
	p.start(p.active)
	p.history.Forget()
	p.settle()
	for _, user := range p.users {
		p.cli("resubmit", "add", "--recipient", user)
	}
	p.awaitResubmissions()
	p.work()
}

// damage damages a server that is down, and records which mail cannot be expected any more.
func (p *randomPair) damage(server int, damage func(server int)) {
	survivors := p.list(1 - server)
	for number, l := range p.letters {
		hasCopy := slices.ContainsFunc(survivors, func(m listed) bool { return m.number == number && m.folder != expunged })
		l.isOptional = l.isOptional || !hasCopy && !l.isReceived
	}
	damage(server)
	p.isDamaged[server], p.wasDamaged[server] = true, true
}

func (p *randomPair) loseFile(server int) {
	for range 100 {
		number := p.random.IntN(len(p.letters))
		l := p.letters[number]
		mayBeLost := !l.isOptional && !l.isJustMoved
		if mayBeLost && p.servers[server].loseFile(l.user, fmt.Sprintf("letter #%d", number)) > 0 {
			p.tell(number, "lost on "+p.names[server])
			return
		}
	}
	p.t.Fatal("there is no file to lose")
}

// loseVolume deletes the mail of all users. Half of the time their indexes are on another disk, and stay.
func (p *randomPair) loseVolume(server int) {
	losesIndexes := p.random.IntN(2) == 0
	for _, user := range p.users {
		os.RemoveAll(p.servers[server].home(user))
		if losesIndexes {
			os.RemoveAll(p.servers[server].indexDir(user))
		}
	}
}

// takeSnapshot copies the disks of a server, lets users go on, and returns the function that restores the copy.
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

// work delivers mail to each user, who then changes some things on the active server.
func (p *randomPair) work() {
	for _, user := range p.users {
		for range 2 {
			number := len(p.letters)
			p.letters[number] = &randomLetter{user: user, isReceived: true}
			p.eventually("the member accepts mail", func() error {
				return smtp.SendMail(p.Members[0].SMTP, nil, "s@sender.example", []string{user}, []byte(formatLetter(number)))
			})
		}
	}
	p.awaitEmptyQueue()
	for _, user := range p.users {
		var c *mailuser.Session
		p.eventually("the user logs in", func() (err error) { // the server may be closed after a planned switch
			c, err = p.servers[p.active].logIn(user)
			return err
		})
		for range 4 {
			known := len(p.letters)
			err := p.act(c, user)
			if err == nil {
				continue
			}
			// Dovecot ends a session in which it repairs its index, which can be long after the damage.
			if !p.wasDamaged[p.active] || !errors.Is(err, io.ErrUnexpectedEOF) {
				p.t.Fatalf("%s works: %v", user, err)
			}
			if sent := p.letters[known]; sent != nil {
				sent.isOptional = true
			}
			break
		}
		_ = c.Logout().Wait()
		c.Close()
	}
	p.checkUIDs()
}

func formatLetter(number int) string {
	return fmt.Sprintf("Subject: letter #%d\r\n\r\n%s", number, strings.Repeat("Each message fills a file of mdbox.\r\n", 30))
}

// act does one thing that a user may do.
func (p *randomPair) act(c *mailuser.Session, user string) error {
	folders := []string{"INBOX", "Work", "Sent"}
	source, target := folders[max(p.random.IntN(5)-2, 0)], folders[p.random.IntN(3)]
	action, pick := p.random.IntN(12), p.random.IntN(1000)
	folder, err := c.ReadFolder(c.EnsureFolder(source), mailuser.ReadOptions{})
	messages := folder.Messages
	if err != nil || len(messages) == 0 || action < 3 {
		p.letters[len(p.letters)] = &randomLetter{user: user}
		p.tell(len(p.letters)-1, "saved")
		return c.Save(c.EnsureFolder("Sent"), []byte(formatLetter(len(p.letters)-1)))
	}
	m := messages[pick%len(messages)]
	switch {
	case action < 5 && m.IsRead:
		return c.RemoveFlag(imap.FlagSeen, m.UID)
	case action < 5:
		return c.AddFlag(imap.FlagSeen, m.UID)
	case action < 8 && source != target:
		p.letters[m.Number].isJustMoved = true
		p.tell(m.Number, "moved from "+source+" to "+target)
		return c.MoveTo(c.EnsureFolder(target), m.UID)
	case action == 11 && source == "Work":
		for _, m := range messages {
			p.letters[m.Number].isOptional = true
		}
		p.isReplaced[user] = true
		err = errors.Join(c.Unselect().Wait(), c.Delete(source).Wait())
		if err != nil && strings.Contains(err.Error(), "added to mailbox during deletion") {
			return nil // Dovecot keeps a folder that gets mail meanwhile, such as the duplicate that stays; it has no code for this
		}
		return err
	}
	p.letters[m.Number].isOptional = true
	return c.Remove(m.UID)
}

// listed is a message in a folder.
type listed struct {
	user, folder string
	uid          imap.UID
	number       int
	isRead       bool
}

// read returns the mailbox of a user. It opens each message, so that Dovecot notices lost files of mdbox, for which the
// service would need up to a day.
func (p *randomPair) read(server int, user string) (mailbox mailuser.Mailbox) {
	p.eventually("the mailbox can be read", func() (err error) {
		mailbox, err = p.servers[server].readMailbox(user, mailuser.ReadOptions{WithText: true, WithModSeq: true})
		return err
	})
	return mailbox
}

// list returns the messages of all users of a server.
func (p *randomPair) list(server int) (all []listed) {
	for _, user := range p.users {
		for _, f := range p.read(server, user) {
			for _, m := range f.Messages {
				all = append(all, listed{user: user, folder: f.Name, uid: m.UID, number: m.Number, isRead: m.IsRead})
			}
		}
	}
	return leaveOutTombstones(all)
}

// leaveOutTombstones leaves out the tombstones that the service may destroy at any time, because the message has another one.
func leaveOutTombstones(all []listed) []listed {
	return slices.DeleteFunc(slices.Clone(all), func(m listed) bool {
		replaces := func(other listed) bool {
			return other.number == m.number && (other.folder != expunged || other.uid > m.uid)
		}
		return m.folder == expunged && slices.ContainsFunc(all, replaces)
	})
}

// listWithoutDuplicates lists the active server. If a user has just moved two duplicates into one folder, it lets a round remove one first.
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

// checkUIDs compares what the active server shows with all that users have seen before, on either server.
func (p *randomPair) checkUIDs() {
	for _, user := range p.users {
		for _, folder := range p.read(p.active, user) {
			if folder.Name == "Work" && p.isReplaced[user] {
				continue // a running push can give it the UIDVALIDITY of the deleted folder, until that push is verified
			}
			if err := errors.Join(p.history.CheckModSeq(folder), p.history.CheckUIDs(folder)); err != nil {
				p.t.Error(err)
			}
		}
	}
}

// settle waits until the passive server is reported complete, and returns how many mailboxes it had to recover for that.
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
	p.eventually("the passive server is complete", func() error {
		c := p.readCopy("DB2", p.names[passive])
		for _, row := range host.listQuarantine() {
			// The test damages mailboxes so often that they can reach the limit of reseeds.
			state, _ := os.ReadFile(host.dir + "/run/mailraft/mailboxes/" + strings.Fields(row)[0] + ".json")
			isOverLimit = isOverLimit || strings.Contains(string(state), `"IsOverLimit":true`)

			// The list may be older than a recovery, and then the command refuses.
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
	for _, l := range p.letters {
		l.isJustMoved = false
	}
	clear(p.isReplaced)
	return recovered
}

// audit checks that both servers have all mail. The last report has claimed this for the passive one.
func (p *randomPair) audit() {
	onActive, onPassive := p.list(p.active), p.list(1-p.active)
	if !slices.Equal(onActive, onPassive) {
		p.t.Errorf("the passive server is reported complete, but has\n%v\nwhile the active one has\n%v", onPassive, onActive)
	}
	for _, user := range p.users {
		for _, d := range mailuser.Audit(p.read(p.active, user).Without(expunged), p.expectMail(user)) {
			p.t.Errorf("%s %v: %+v; users have\n%v", user, d, p.letters[d.Number], onActive)
		}
	}
	p.checkUIDs()
}

// expectMail returns the record of a user. A fault can undo a move, so the folders are unknown.
func (p *randomPair) expectMail(user string) mailuser.Record {
	record := mailuser.Record{}
	for number, l := range p.letters {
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
