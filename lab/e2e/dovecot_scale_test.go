//go:build e2e

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/textproto"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// The replication service must detect every kind of change from the files
// alone, and leave the mailbox untouched when nothing has changed.
func TestDovecotSyncDetectsEachChange(t *testing.T) {
	t.Parallel()
	for name, site := range map[string]dovecotSite{"maildir": {}, "mdbox with its own index": {format: "mdbox", hasOwnIndex: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, site)
			a.deliverByLMTP("ann", "first")
			a.imap(`CREATE "Sale 50%"`, "CREATE Work")
			command := append(a.syncCommand(b), "--interval", "200ms")
			service := a.startService(command)
			const rule = `require ["fileinto", "mailbox"]; if header :is "Subject" "new" { fileinto :create "New"; } else { fileinto "Work"; }`
			for _, c := range []struct {
				name   string
				change func()
			}{
				{"a delivery", func() { a.deliverByLMTP("ann", "second") }},
				{"a new rule", func() { a.doveadm(rule, "sieve", "put", "-u", "ann", "-a", "rules") }},
				{"a delivery by a rule", func() { a.deliverByLMTP("ann", "work") }},
				{"a delivery that creates its folder", func() { a.deliverByLMTP("ann", "new") }},
				{"a delivery to a locked folder", func() {
					lock := filepath.Join(a.home("ann"), "Maildir", ".Work", "dovecot-uidlist.lock")
					_ = os.WriteFile(lock, []byte("1:another-host"), 0o644) // mdbox has no such lock
					a.deliverByLMTP("ann", "work")
					os.Remove(lock)
				}},
				{"a flag in a folder", func() { a.imap("SELECT Work", `STORE 1 +FLAGS \Flagged`) }},
				{"a move", func() { a.imap("SELECT Work", `MOVE 1 "Sale 50%"`) }},
				{"a deletion", func() { a.imap("SELECT New", `STORE 1 +FLAGS \Deleted`, "CLOSE") }},
				{"a subscription", func() { a.imap("SUBSCRIBE Work") }},
				{"a new name", func() { a.imap("RENAME New Old") }},
				{"a delivery while the service is down", func() {
					service.kill()
					a.deliverByLMTP("ann", "work")
					service = a.startService(command)
				}},
				{"a passive server without its mail", func() { os.RemoveAll(b.home("ann")) }},
			} {
				// For a few seconds after a delivery, the service always queries Dovecot.
				a.awaitDetection(func() {
					_ = os.Chtimes(filepath.Join(a.home("ann"), "mailraft-used"), time.Time{}, time.Now().Add(-time.Hour))
				})
				a.awaitDetection(c.change)
				a.await("the passive server has "+c.name, func() error {
					if onA, onB := a.describeMailbox(), b.describeMailbox(); onA != onB {
						return fmt.Errorf("%w:\n%s\ninstead of\n%s", errNotYet, onB, onA)
					}
					return nil
				})
			}
		})
	}
}

// Dovecot counts the arrival of many files as one change, but counts
// replicating them as many. doveadm needs the same modseq on both servers.
func TestDovecotSyncAlignsTheModSeqs(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.writeMaildir("ann", 1000)
	runCommand(t, "chown", "-R", "65534:65534", a.home("ann"))
	a.mustSync(b)
	readModSeq := func(d syncPeer) (modSeq int) {
		out := d.doveadm("", "mailbox", "status", "-u", "ann", "highestmodseq", "INBOX")
		if _, err := fmt.Sscanf(out, "INBOX highestmodseq=%d", &modSeq); err != nil {
			t.Fatalf("%q: %v", out, err)
		}
		return modSeq
	}
	if onA, onB := readModSeq(a), readModSeq(b); onB-onA > 100 { // Dovecot 2.4 stays within this distance by itself
		t.Errorf("the active server has HIGHESTMODSEQ %d, and the passive one %d", onA, onB)
	}
}

// awaitDetection makes a change and waits until the replication service has
// recorded new fingerprints for Ann. It avoids querying Dovecot, which could
// modify the files that the service watches.
func (d syncPeer) awaitDetection(change func()) {
	d.t.Helper()
	before := d.readCheckpoint("ann")
	change()
	d.await("the service notices a change", func() error {
		if now := d.readCheckpoint("ann"); !now.isAtRest(time.Time{}) || now.Fingerprints == before.Fingerprints {
			return errNotYet
		}
		return nil
	})
}

// describeMailbox returns Ann's messages, folders, subscriptions and Sieve rules.
func (d syncPeer) describeMailbox() string {
	var text strings.Builder
	for _, command := range []string{"fetch -u ann mailbox,uid,flags all", "mailbox list -u ann", "mailbox list -u ann -s", "sieve list -u ann"} {
		words := append([]string{"doveadm", "-c", d.config(), "-f", "flow"}, strings.Fields(command)...)
		for i := range words {
			words[i] = strings.ReplaceAll(words[i], ",", " ")
		}
		out, _ := d.command(words...).CombinedOutput() // the mailbox may be in the middle of a change
		text.Write(out)
	}
	lines := strings.Split(strings.NewReplacer(` \Recent`, "", `\Recent`, "").Replace(text.String()), "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// serviceCheckpoint is a subset of the replication service's checkpoint for a mailbox.
type serviceCheckpoint struct {
	Through      time.Time
	Fingerprints [2]uint64
}

func (d *shippedDovecot) checkpointPath(user string) string {
	return filepath.Join(d.dir, "run", "mailraft", "mailboxes", url.PathEscape(user)+".json")
}

// readCheckpoint returns the zero checkpoint if there is none.
func (d *shippedDovecot) readCheckpoint(user string) (r serviceCheckpoint) {
	text, _ := os.ReadFile(d.checkpointPath(user))
	_ = json.Unmarshal(text, &r)
	return r
}

// isAtRest reports whether the replication service has checked the mailbox
// since the given time and found nothing left to do.
func (r serviceCheckpoint) isAtRest(since time.Time) bool {
	return r.Through.After(since) && r.Fingerprints[0] != 0 && r.Fingerprints[1] != 0
}

func (d *shippedDovecot) awaitRest(user string, since time.Time) {
	d.t.Helper()
	d.await("the service has noticed the change", func() error {
		if !d.readCheckpoint(user).isAtRest(since) {
			return errNotYet
		}
		return nil
	})
}

func (d *shippedDovecot) deliverByLMTP(user, subject string) {
	d.t.Helper()
	d.deliverText(user, "Subject: "+subject+"\r\n\r\ntext\r\n")
}

// deliverText delivers a message. Its lines must end with CRLF and must not
// start with a dot.
func (d *shippedDovecot) deliverText(user, text string) {
	d.t.Helper()
	c, err := textproto.Dial("tcp", d.lmtp)
	if err != nil {
		d.t.Error(err)
		return
	}
	defer c.Close()
	_, _, err = c.ReadResponse(220)
	for _, command := range []string{"LHLO test", "MAIL FROM:<s@sender.example>", "RCPT TO:<" + user + ">", "DATA", text + "."} {
		code := 0
		if err == nil {
			_ = c.PrintfLine("%s", command) // the reply shows a failure
			code, _, err = c.ReadResponse(0)
		}
		if err != nil || code >= 400 {
			d.t.Errorf("%s: %d %v", command, code, err)
			return
		}
	}
}

var scaleMailboxes = flag.Int("scale", 0, "`number` of mailboxes in TestScale; 0 skips it")

// TestScale prints the figures for "Dovecot replication with many mailboxes" in
// docs/development/measurements.md.
func TestScale(t *testing.T) {
	if *scaleMailboxes == 0 {
		t.Skip("run: make scale")
	}
	defer func(usual time.Duration) { scenarioTime = usual }(scenarioTime)
	scenarioTime = 2 * time.Hour
	t.Run("one large mailbox", func(t *testing.T) {
		s := startLargeSite(t, 1, 50_000)
		idle := s.measureLoad(15 * time.Second)
		var costs []time.Duration
		for range 3 {
			_ = s.service.cmd.Process.Signal(syscall.SIGSTOP) // the delivery itself does not count
			s.a.deliverByLMTP(s.users[0], "new")
			began, before := time.Now(), s.readCPUTime()
			_ = s.service.cmd.Process.Signal(syscall.SIGCONT)
			time.Sleep(15 * time.Second) // it keeps polling for ten seconds after a delivery
			s.a.awaitRest(s.users[0], began)
			costs = append(costs, s.readCPUTime()-before-time.Duration(idle*float64(time.Since(began))).Round(time.Millisecond))
		}
		t.Logf("CPU time per new message: %v", costs)
	})
	t.Run("many mailboxes", func(t *testing.T) {
		s := startLargeSite(t, 100, 10)
		s.cloneMailboxes(*scaleMailboxes)
		t.Logf("CPU cores used when idle: %.2f", s.measureLoad(time.Minute))
		s.measureLag(5, time.Minute)

		time.Sleep(20 * time.Second) // the service rechecks each mailbox that it has changed
		s.service.kill()
		restarted := time.Now()
		s.a.deliverByLMTP(s.users[0], "new")
		s.service = s.a.startService(s.command)
		s.awaitReport("DB2", "b")
		asked := slices.DeleteFunc(slices.Clone(s.users), func(user string) bool { return s.a.readCheckpoint(user).Through.Before(restarted) })
		t.Logf("back in sync %v after a restart; mailboxes queried: %d", time.Since(restarted).Round(time.Second), len(asked))

		s.awaitHealthyCopy("DB2", "b")
		began := time.Now()
		s.cli("database", "activate", "DB2", "--copy", "b")
		t.Logf("switchover: %v", time.Since(began).Round(time.Second))
		s.awaitReport("DB2", "a")
		t.Logf("the old server was in sync after %v", time.Since(began).Round(time.Second))

		s.cli("database", "resume-activation", "DB2")
		s.b.kill()
		began = time.Now()
		s.eventually("the database fails over", func() error {
			var d api.One[api.Database]
			if err := s.readJSON(&d, "database", "show", "DB2"); err != nil || d.Item.Active != "a" {
				return errors.Join(errNotYet, err)
			}
			c, err := s.a.logIn(s.users[1])
			if err == nil {
				c.Close()
			}
			return err
		})
		t.Logf("users were back %v after a failure", time.Since(began).Round(time.Second))
	})
}

// largeSite is a Dovecot pair with the replication service and one member, all
// using default settings.
type largeSite struct {
	*boundary
	a, b    *shippedDovecot
	users   []string
	command []string
	service *syncService
}

// startLargeSite starts a site and waits for the initial sync to finish. Each
// mailbox's messages are spread over five folders.
func startLargeSite(t *testing.T, mailboxes, messages int) *largeSite {
	s := &largeSite{boundary: startWithOptions(t, loopback.Options{Members: 1})}
	s.a, s.b = startShippedDovecot(s.ctx, t, dovecotSite{}), startShippedDovecot(s.ctx, t, dovecotSite{})
	rules := map[string]string{}
	for n := range mailboxes {
		user := numberedUser(n)
		s.users, rules[user] = append(s.users, user), ""
		s.a.writeMaildir(user, messages)
	}
	s.a.addUsers(rules)
	s.b.addUsers(rules)
	began, before := time.Now(), s.readCPUTime()
	s.startSync()
	for _, user := range s.users {
		s.a.awaitRest(user, began)
	}
	cost := (s.readCPUTime() - before) / time.Duration(mailboxes)
	t.Logf("initial sync: %v, with %v of CPU time per mailbox", time.Since(began).Round(time.Second), cost.Round(time.Millisecond))
	time.Sleep(10 * time.Second) // the last check of a mailbox may have written to its files
	return s
}

// startSync adds the database and starts the replication service.
func (s *largeSite) startSync() {
	s.cli("database", "add", "DB2", "--copy", "a=lmtp://"+s.a.lmtp, "--copy", "b=lmtp://"+s.b.lmtp)
	s.cli("database", "suspend-activation", "DB2")
	s.command = []string{exe, "dovecot", "sync", "--dovecot-config", s.a.config(), "--peer", s.b.doveadm, "--interval", "4s",
		"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--socket", s.Members[0].Socket}
	s.service = s.a.startService(s.command)
}

// cloneMailboxes grows the site by copying the first user's files on both
// servers, along with their checkpoint. This is much faster than an initial
// sync.
func (s *largeSite) cloneMailboxes(total int) {
	s.service.kill()
	first, rules := s.users[0], map[string]string{}
	checkpoint, err := os.ReadFile(s.a.checkpointPath(first))
	for n := len(s.users); n < total && err == nil; n++ {
		user := numberedUser(n)
		s.users, rules[user] = append(s.users, user), ""
		writeText(s.t, s.a.checkpointPath(user), strings.ReplaceAll(string(checkpoint), first, user), 0o600)
		err = errors.Join(os.CopyFS(s.a.home(user), os.DirFS(s.a.home(first))), os.CopyFS(s.b.home(user), os.DirFS(s.b.home(first))))
		_ = os.Chtimes(filepath.Join(s.a.home(user), "mailraft-used"), time.Time{}, time.Unix(1, 0))
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.a.addUsers(rules)
	s.b.addUsers(rules)
	began := time.Now()
	s.service = s.a.startService(s.command)
	s.awaitReport("DB2", "b")
	s.t.Logf("checking all %d mailboxes: %v", total, time.Since(began).Round(time.Second))
	time.Sleep(10 * time.Second)
	s.awaitReport("DB2", "b")
}

func numberedUser(n int) string { return fmt.Sprintf("user%05d@example.org", n) }

// writeMaildir creates a mailbox with 1,000 days of mail, and a marker showing
// that it has been used since the last failover.
func (d *shippedDovecot) writeMaildir(user string, messages int) {
	maildir := filepath.Join(d.home(user), "Maildir")
	folders := []string{"", ".Sent", ".Drafts", ".Trash", ".Junk"}
	for _, folder := range folders {
		for _, sub := range []string{"cur", "new", "tmp"} {
			if err := os.MkdirAll(filepath.Join(maildir, folder, sub), 0o700); err != nil {
				d.t.Fatal(err)
			}
		}
	}
	for n := range messages {
		received := time.Now().AddDate(0, 0, -1000*(messages-n)/messages)
		path := filepath.Join(maildir, folders[n%len(folders)], "cur", fmt.Sprintf("%d.M%d.old:2,S", received.Unix(), n))
		writeText(d.t, path, fmt.Sprintf("X-Mailraft-Id: %024d; activation=1\nSubject: %d\n\ntext\n", n, n), 0o600)
		_ = os.Chtimes(path, received, received)
	}
	writeText(d.t, filepath.Join(d.home(user), "mailraft-used"), "2 done\n", 0o600)
	_ = os.Chtimes(filepath.Join(d.home(user), "mailraft-used"), time.Time{}, time.Unix(1, 0))
}

// measureLag makes changes at the given rate per second, each in a different
// mailbox, and measures how long they take to appear in the passive server's
// files.
func (s *largeSite) measureLag(rate int, length time.Duration) {
	changes := []func(user string){
		func(user string) { s.a.deliverByLMTP(user, "new") },
		func(user string) { syncPeer{s.a}.runIMAP(user, "APPEND Sent {15+}\r\nSubject: sent\r\n") },
		func(user string) { syncPeer{s.a}.runIMAP(user, "SELECT INBOX", `STORE 1 +FLAGS \Flagged`) },
		func(user string) { syncPeer{s.a}.runIMAP(user, "SELECT INBOX", "MOVE 1 Trash") },
	}
	lags := make([]time.Duration, min(rate*int(length.Seconds()), len(s.users)))
	began, before := time.Now(), s.readCPUTime()
	var users sync.WaitGroup
	for n := range lags {
		time.Sleep(time.Until(began.Add(time.Duration(n) * time.Second / time.Duration(rate))))
		users.Go(func() {
			user := s.users[n*len(s.users)/len(lags)]
			changes[n%len(changes)](user)
			changed, want := time.Now(), s.a.listFiles(user)
			for s.b.listFiles(user) != want && time.Since(changed) < 2*time.Minute {
				time.Sleep(200 * time.Millisecond)
			}
			lags[n] = time.Since(changed).Round(100 * time.Millisecond)
		})
	}
	users.Wait()
	slices.Sort(lags)
	s.t.Logf("lag of %d changes: median %v, 99 %% %v, max %v; CPU cores used, including the users' sessions: %.2f", len(lags),
		lags[len(lags)/2], lags[len(lags)*99/100], lags[len(lags)-1], float64(s.readCPUTime()-before)/float64(time.Since(began)))
}

// listFiles counts the messages in the folders that measureLag changes, and the
// flagged messages.
func (d *shippedDovecot) listFiles(user string) (counts [4]int) {
	for i, folder := range []string{"", ".Sent", ".Trash"} {
		for _, sub := range []string{"cur", "new"} {
			files, _ := os.ReadDir(filepath.Join(d.home(user), "Maildir", folder, sub))
			for _, f := range files {
				counts[i]++
				counts[3] += strings.Count(f.Name(), ":2,F")
			}
		}
	}
	return counts
}

// measureLoad returns the number of CPU cores used by the replication service
// and both Dovecot servers.
func (s *largeSite) measureLoad(length time.Duration) float64 {
	before := s.readCPUTime()
	time.Sleep(length)
	return float64(s.readCPUTime()-before) / float64(length)
}

// readCPUTime returns the CPU time used by the replication service and both
// servers, excluding the members.
func (s *largeSite) readCPUTime() time.Duration {
	return readTreeTime(slices.Concat(s.listProcesses()))
}

// listProcesses returns the PIDs of the processes that the test started on each server.
func (s *largeSite) listProcesses() (onA, onB []int) {
	list := func(d *shippedDovecot) []int {
		if d.host == nil {
			return []int{d.cmd.Process.Pid}
		}
		return []int{d.cmd.Process.Pid, d.host.Process.Pid}
	}

	onA, onB = list(s.a), list(s.b)
	if s.service != nil {
		onA = append(onA, s.service.cmd.Process.Pid)
	}
	return onA, onB
}

// readTreeTime returns the CPU time used by the given processes and all their
// descendants, including those that have exited. See proc(5).
func readTreeTime(roots []int) (sum time.Duration) {
	const parent, userTime, tick = 1, 11, 10 * time.Millisecond // userTime is the first of four times

	children, used := map[int][]int{}, map[int]time.Duration{}
	paths, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range paths {
		text, _ := os.ReadFile(path) // the process may have exited
		var numbers []int
		for field := range bytes.FieldsSeq(text[bytes.LastIndexByte(text, ')')+1:]) {
			number, _ := strconv.Atoi(string(field))
			numbers = append(numbers, number)
		}
		if len(numbers) == 0 {
			continue
		}

		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		children[numbers[parent]] = append(children[numbers[parent]], pid)
		for _, ticks := range numbers[userTime : userTime+4] {
			used[pid] += time.Duration(ticks) * tick
		}
	}

	for tree := slices.Clone(roots); len(tree) > 0; tree = append(tree[1:], children[tree[0]]...) {
		sum += used[tree[0]]
	}
	return sum
}
