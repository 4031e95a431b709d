//go:build e2e

package scheduler

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hosttest"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"

	"github.com/hashicorp/go-hclog"
)

// These tests run the service against two real Dovecots, for what the model
// lacks: renames, restored folders, stale indexes and Dovecot's exact output.

func TestRealDovecotsBeyondTheModel(t *testing.T) {
	if _, err := exec.LookPath("sievec"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root, and Dovecot with LMTP, IMAP and Sieve")
	}
	hosttest.BuildHook(t)

	for name, c := range map[string]struct {
		settings string
		run      func(dovecotPair)
	}{
		"no quota root":               {run: deleteWithoutQuotaRoot, settings: "mail_plugins = quota\n"},
		"in-memory index":             {run: func(dovecotPair) {}, settings: "mail_location = maildir:~/Maildir:INDEX=MEMORY\n"},
		"spaces in subscriptions":     {run: subscribeWithSpaces},
		"wipe behind stale indexes":   {run: wipeBothServers, settings: "mailbox_list_index_very_dirty_syncs = yes\n"},
		"restored folder":             {run: restoreFolder},
		"restored under another name": {run: restoreFolderAsCopy},
		"restored before a merge":     {run: restoreFolderBeforeMerge},
		"restored without the right":  {run: restoreFolderWithoutAdminRight, settings: aclSettings},
		"restored with a folder key":  {run: restoreFolderWithKey, settings: folderKeySettings},
		"copied with a folder key":    {run: copyFolderWithKey, settings: folderKeySettings},
		"recreated after a failback":  {run: recreateFolderAfterFailback},
		"renames during rounds":       {run: renameDuringRounds},
		"renames on both servers":     {run: renameOnBothServers},
		"rename and a duplicate":      {run: renameBeforeResubmission},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newDovecotPair(t, c.settings)
			p.save("INBOX", 2)
			p.save("Work", 3)
			p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
			c.run(p)
		})
	}
}

const (
	aclSettings       = "mail_plugins = acl\nplugin {\nacl = vfile\n}\n"
	folderKeySettings = "mail_plugins = mail_crypt\nmail_attribute_dict = file:%h/attributes\n" +
		"plugin {\nmail_crypt_save_version = 0\n}\n"
)

// dovecotPair is a history on real servers. a is active at first.
type dovecotPair struct {
	*history
	t    *testing.T
	a, b *realServer
}

func newDovecotPair(t *testing.T, settings string) dovecotPair {
	a, b := startRealServer(t, settings), startRealServer(t, settings)
	a.other, b.other = b, a
	layout, err := dovecot.ReadLayout(t.Context(), a.Server)
	a.must(err)

	p := dovecotPair{history: newHistory(1, [2]mailServer{a, b}), t: t, a: a, b: b}
	p.service = &Pair{Boundary: p.history, Layout: layout, Logger: hclog.New(&hclog.LoggerOptions{Output: t.Output()})}
	p.service.attach(p.history, p.history)
	p.round()
	return p
}

func (p dovecotPair) round() Result {
	roles, _ := p.service.readRoles(context.Background())
	r, _ := p.service.synchronize(context.Background(), roles, 0)
	return r
}

func (p dovecotPair) save(folder string, count int) {
	for range count {
		p.servers[p.active].act(action{kind: writes, target: folder, letter: p.addLetter()})
	}
}

// expectInSync runs two rounds, which must not find any problem. Both servers
// must then have the given number of messages in each folder, and no others.
func (p dovecotPair) expectInSync(want map[string]int) {
	p.t.Helper()
	for range 2 {
		if r := p.round(); !r.isAllClear() || r.StaleSubscriptions+r.WipedMailboxes > 0 {
			p.t.Fatalf("got %+v, want a clear report", r)
		}
	}

	for _, s := range replication.BothSides {
		got := map[string]int{}
		for _, m := range p.list(s) {
			got[m.Folder]++
		}
		if delete(got, mail.ExpungedFolder); fmt.Sprint(got) != fmt.Sprint(want) {
			p.t.Fatalf("server %d has %v, want %v", s, got, want)
		}
	}
	if !replication.ReadSummary(p.history, modelUser).ReseededAt.IsZero() {
		p.t.Fatal("the mailbox was reseeded")
	}
}

func deleteWithoutQuotaRoot(p dovecotPair) {
	log := new(strings.Builder)
	p.service.site.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Warn})
	p.a.runIMAP("SELECT INBOX", `STORE 1 +FLAGS \Deleted`, "CLOSE")
	p.save("Sent", 1)

	p.expectInSync(map[string]int{"INBOX": 1, "Sent": 1, "Work": 3})
	if log.Len() > 0 {
		p.t.Errorf("unexpected warnings: %s", log)
	}
}

func subscribeWithSpaces(p dovecotPair) {
	p.a.runIMAP(`CREATE "B "`, `CREATE " A"`, "CREATE C", `SUBSCRIBE " A"`, "SUBSCRIBE C", `SUBSCRIBE "B "`)
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})

	out := p.mustExecute(peer, doveadm.Command{Name: "mailbox list", Args: []string{"-s"}})
	if got := slices.Sorted(strings.Lines(string(out))); !slices.Equal(got, []string{" A\n", "B \n", "C\n"}) {
		p.t.Errorf("the passive server's subscriptions are %q", got)
	}
}

func wipeBothServers(p dovecotPair) {
	p.save("Work", 9)
	p.a.runIMAP("SELECT Work", `STORE 1:* +FLAGS \Seen`)
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 12})
	time.Sleep(2 * time.Second) // Dovecot distrusts an index that's as new as the directory
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 12})
	for _, s := range []*realServer{p.a, p.b} {
		s.runShell("cd mail/home/Maildir/.Work; find cur new -type f -delete")
	}

	// Make the daily scan due.
	checkpoint := statedir.Load[map[string]json.RawMessage](p.service.files, modelUser+".json")
	delete(checkpoint, "ReadAt")
	p.a.must(statedir.Store(p.service.files, modelUser+".json", checkpoint))
	p.service.accounts[modelUser] = p.service.openAccount(modelUser)

	p.round()
	if r := p.round(); r.WipedMailboxes != 1 {
		p.t.Errorf("got %+v, want a wiped mailbox", r)
	}
}

// deleteWork takes a backup of the folder Work on both servers, then deletes it.
func (p dovecotPair) deleteWork() {
	p.a.runShell("cp -a mail/home/Maildir/.Work backup")
	p.b.runShell("cp -a mail/home/Maildir/.Work backup")
	p.a.runIMAP("DELETE Work")
	p.expectInSync(map[string]int{"INBOX": 2})
}

func (s *realServer) restoreBackupAs(folder string) {
	s.runShell("cp -a backup mail/home/Maildir/." + folder)
	s.runIMAP(`LIST "" *`, "SELECT "+folder)
}

func restoreFolder(p dovecotPair) {
	readValidity := func(s side) string {
		return string(p.mustExecute(s, doveadm.Command{Name: "mailbox status", Args: []string{"uidvalidity", "Work"}}))
	}
	old := readValidity(local)
	p.deleteWork()
	p.a.restoreBackupAs("Work")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
	if now := readValidity(local); now == old || now != readValidity(peer) {
		p.t.Errorf("got %q and %q, want the same new value instead of %q", now, readValidity(peer), old)
	}

	p.a.runIMAP("DELETE Work")
	p.expectInSync(map[string]int{"INBOX": 2})
	p.a.restoreBackupAs("Work")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
}

func restoreFolderWithoutAdminRight(p dovecotPair) {
	p.deleteWork()
	p.a.runShell("echo 'owner lrwstipekx' >backup/dovecot-acl")
	p.a.restoreBackupAs("Work")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
}

// encryptWork turns on folder keys in the user database, since setup rejects
// them, and adds an encrypted message to Work.
func (p dovecotPair) encryptWork() {
	for _, s := range []*realServer{p.a, p.b} {
		s.runShell("sed -i 's/$/userdb_mail_crypt_save_version=2 userdb_mail_crypt_curve=prime256v1/' users")
	}
	time.Sleep(2 * time.Second) // Dovecot checks the file once a second
	p.save("Work", 1)
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 4})
}

func restoreFolderWithKey(p dovecotPair) {
	p.encryptWork()
	p.a.runShell("cp -a mail/home/attributes keys")
	p.deleteWork()
	p.a.runShell("cp -a keys mail/home/attributes")
	p.replaceEncryptedFolder("Work")
	p.expectInSync(map[string]int{"INBOX": 2, "New": 4})
}

func copyFolderWithKey(p dovecotPair) {
	p.encryptWork()
	p.a.runShell("cp -a mail/home/Maildir/.Work backup")
	p.replaceEncryptedFolder("Old")
	p.expectInSync(map[string]int{"INBOX": 2, "New": 4, "Work": 4})
}

// replaceEncryptedFolder restores the backup, and follows the resulting advice.
func (p dovecotPair) replaceEncryptedFolder(name string) {
	p.a.restoreBackupAs(name)
	if r := p.round(); len(r.Failed) != 1 || !strings.Contains(r.Failed[0].Err.Error(), "has a mail_crypt key") {
		p.t.Fatalf("got %+v, want advice about the key", r)
	}

	p.a.runIMAP("CREATE New", "SELECT "+name, "COPY 1:* New")
	p.a.runShell("mv mail/home/Maildir/." + name + " replaced")
	text := p.mustExecute(local, doveadm.Command{Name: "fetch", Args: []string{"text", "mailbox", "New"}})
	if strings.Count(string(text), "Subject:") != 4 {
		p.t.Fatalf("want four readable messages, got %q", text)
	}
}

func restoreFolderAsCopy(p dovecotPair) {
	p.deleteWork()
	p.save("Work", 1)
	p.a.restoreBackupAs("Old")
	p.expectInSync(map[string]int{"INBOX": 2, "Old": 3, "Work": 1})
}

func restoreFolderBeforeMerge(p dovecotPair) {
	p.deleteWork()
	p.a.runIMAP("SELECT INBOX", `STORE 1 +FLAGS \Seen`)
	p.active, p.activation = peer, 2

	p.b.restoreBackupAs("Work")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
}

// renameDuringRounds renames a folder before each command of a round in turn.
func renameDuringRounds(p dovecotPair) {
	name := "Work"
	for step := range 20 {
		p.save("INBOX", 1)
		left, newName := step, fmt.Sprint("Work", step)
		p.aroundCommand = func(doveadm.Command) func() {
			if left--; left == -1 {
				p.a.runIMAP("RENAME " + name + " " + newName)
				name = newName
			}
			return func() {}
		}
		p.round()
		p.aroundCommand = nil
		p.expectInSync(map[string]int{"INBOX": 3 + step, name: 3})
	}
}

func renameOnBothServers(p dovecotPair) {
	p.a.runIMAP("RENAME Work First")
	p.save("First", 1)
	p.active, p.activation = peer, 2

	time.Sleep(2 * time.Second) // the later rename wins, and Dovecot's timestamps are in seconds
	p.b.runIMAP("RENAME Work Second")
	p.save("Second", 1)
	p.expectInSync(map[string]int{"INBOX": 2, "Second": 5})
}

func renameBeforeResubmission(p dovecotPair) {
	id, letter := mail.NewID(mail.At(time.Now()), 1, 0), p.addLetter()
	p.a.deliver(letter, mail.Stamp{ID: id, Activation: 1})
	time.Sleep(2 * time.Second) // as above
	p.a.runIMAP("RENAME Work Projects")
	p.a.act(action{kind: moves, folder: "INBOX", target: "Projects", uid: p.listFolders(local, "INBOX")[2].UID})
	time.Sleep(2 * time.Second)

	p.active, p.activation = peer, 2
	p.b.deliver(letter, mail.Stamp{ID: id, Activation: 2, Repeated: true})
	p.expectInSync(map[string]int{"INBOX": 2, "Projects": 4})
}

// The user only logs in while b is active, so b's UID bump is never pushed.
func recreateFolderAfterFailback(p dovecotPair) {
	p.active, p.activation = peer, 2
	p.b.runIMAP("NOOP")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})
	p.active, p.activation = local, 3
	p.a.runIMAP("NOOP")
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 3})

	p.a.runIMAP("DELETE Work", "CREATE Work")
	p.save("Work", 1)
	p.expectInSync(map[string]int{"INBOX": 2, "Work": 1})
}
