//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/textproto"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-imap/v2"

	"mailraft/lab/internal/mailuser"
)

// This file contains the actions for TestPairInOrdinaryUse. Each mailbox's
// actions run sequentially, so the test always knows which messages it should
// contain. They don't wait for replication.

// routineUser is a mailbox, along with the folders and messages it's expected
// to contain.
type routineUser struct {
	name            string
	active, passive syncPeer
	random          *rand.Rand
	session         *mailuser.Session // nil until an action needs it

	folders    []string
	messages   []filedMessage
	copied     []filedMessage // originals that the client has copied and will expunge later
	hasBackup  bool           // whether the active server has been backed up
	lastNumber int
	events     []routineEvent
}

// filedMessage is a message in a folder. An action applies to all copies of the
// message in that folder.
type filedMessage struct {
	folder string
	number int
}

func (l filedMessage) subject() string { return formatSubject(l.number) }

type routineEvent struct {
	at   time.Time
	text string
}

func newRoutineUser(name string, active, passive syncPeer, random *rand.Rand) *routineUser {
	return &routineUser{name: name, active: active, passive: passive, random: random, folders: []string{"INBOX"}}
}

type routineAction struct {
	weight int
	run    func(*routineUser) error
}

var routineMix = []routineAction{
	{weight: 18, run: (*routineUser).receive},
	{weight: 6, run: (*routineUser).appendMessage},
	{weight: 8, run: (*routineUser).changeFlag},
	{weight: 10, run: (*routineUser).moveMessage},
	{weight: 5, run: (*routineUser).copyMessage},
	{weight: 4, run: (*routineUser).expungeCopied},
	{weight: 7, run: (*routineUser).deleteMessage},
	{weight: 3, run: (*routineUser).deleteByPOP3},
	{weight: 5, run: (*routineUser).createFolder},
	{weight: 2, run: (*routineUser).renameFolder},
	{weight: 2, run: (*routineUser).deleteFolder},
	{weight: 2, run: (*routineUser).changeSubscription},

	{weight: 4, run: (*routineUser).runExpunge},
	{weight: 2, run: (*routineUser).runMove},
	{weight: 2, run: (*routineUser).runUndelete},
	{weight: 1, run: (*routineUser).runDeduplicate},
	{weight: 2, run: (*routineUser).runSave},
	{weight: 1, run: (*routineUser).runFlags},
	{weight: 1, run: (*routineUser).runRename},
	{weight: 1, run: (*routineUser).runDelete},
	{weight: 4, run: (*routineUser).runMaintenance},
	{weight: 1, run: (*routineUser).runBackup},
	{weight: 1, run: (*routineUser).runImport},
	{weight: 1, run: (*routineUser).runPassiveBackup},
}

// errNothingToDo means that an action had nothing to act on, and shouldn't be counted.
var errNothingToDo = errors.New("there is nothing to do")

// work runs count random actions.
func (u *routineUser) work(count int) error {
	defer u.logOut()

	var lots []routineAction
	for _, action := range routineMix {
		lots = append(lots, slices.Repeat([]routineAction{action}, action.weight)...)
	}

	for count > 0 {
		err := pickOne(u.random, lots).run(u)
		if errors.Is(err, errNothingToDo) {
			continue
		}
		if err != nil {
			return err
		}
		count--

		// Most actions overlap with a round. A longer pause lets a round see an idle
		// mailbox.
		pause := time.Duration(u.random.IntN(300)) * time.Millisecond
		if u.random.IntN(20) == 0 {
			pause *= 10
		}
		time.Sleep(pause)
	}
	return nil
}

func pickOne[T any](random *rand.Rand, all []T) T { return all[random.IntN(len(all))] }

func (u *routineUser) recordEvent(text string) {
	firstLine, _, _ := strings.Cut(text, "\r\n")
	u.events = append(u.events, routineEvent{at: time.Now(), text: firstLine})
}

// eventsBefore formats the most recent commands before the given time.
func (u *routineUser) eventsBefore(before time.Time) string {
	var lines []string
	for _, e := range u.events {
		if e.at.Before(before) {
			lines = append(lines, e.at.Format("04:05.000 ")+e.text)
		}
	}
	return strings.Join(lastOf(lines, 25), "\n")
}

// Tracking the expected state.

// formatSubject returns a fixed-length subject, because searches match substrings.
func formatSubject(number int) string { return fmt.Sprintf("letter#%05d", number) }

// addMessage records a new message and returns its text.
func (u *routineUser) addMessage(folder string) string {
	u.lastNumber++
	l := filedMessage{folder: folder, number: u.lastNumber}
	u.messages = append(u.messages, l)
	return fmt.Sprintf("Message-ID: <%d@example.org>\r\nSubject: %s\r\n\r\n%s", l.number, l.subject(), strings.Repeat("Some text.\r\n", 100))
}

// expectMail returns the expected mailbox contents for the audit.
func (u *routineUser) expectMail() mailuser.Record {
	record := mailuser.Record{}
	for number := 1; number <= u.lastNumber; number++ {
		var folders []string
		for _, l := range u.messages {
			if l.number == number {
				folders = append(folders, l.folder)
			}
		}
		record[number] = mailuser.Expectation{Match: mailuser.AnyFlags, Places: mailuser.In(folders...)}
	}
	return record
}

// withMessage calls action with a random message and a random target folder,
// which may be the one it's already in.
func (u *routineUser) withMessage(action func(l filedMessage, target string) error) error {
	if len(u.messages) == 0 {
		return errNothingToDo
	}
	return action(pickOne(u.random, u.messages), pickOne(u.random, u.folders))
}

func (u *routineUser) recordCopy(l filedMessage, target string) {
	for _, other := range u.messages {
		if other == l {
			u.messages = append(u.messages, filedMessage{folder: target, number: l.number})
		}
	}
}

func (u *routineUser) recordDeletion(l filedMessage) {
	u.messages = slices.DeleteFunc(u.messages, func(other filedMessage) bool { return other == l })
}

// routineFolders is deliberately short, so that folder names are often reused.
var routineFolders = []string{"Archive", "Archive/2026", "Work", "Work/Plans", "Work/Plans/Old", "Trash", "Lists", "Lists/Go"}

func isWithin(folder, parent string) bool { return strings.HasPrefix(folder+"/", parent+"/") }

// withRenaming calls action with a folder and an unused name, and records the rename.
func (u *routineUser) withRenaming(action func(old, name string) error) error {
	old, name := pickOne(u.random, u.folders), pickOne(u.random, routineFolders)
	isUsed := slices.ContainsFunc(u.folders, func(folder string) bool { return isWithin(folder, name) })
	if old == "INBOX" || isUsed || isWithin(name, old) {
		return errNothingToDo
	}

	rename := func(folder *string) {
		if isWithin(*folder, old) {
			*folder = name + strings.TrimPrefix(*folder, old)
		}
	}
	if err := action(old, name); err != nil {
		if strings.Contains(err.Error(), "already exists") { // mdbox can keep the directory of a former parent
			return errNothingToDo
		}
		return err
	}
	for i := range u.folders {
		rename(&u.folders[i])
	}
	for i := range u.messages {
		rename(&u.messages[i].folder)
	}
	return nil
}

// withDeletion calls action with a folder and records its deletion. Subfolders
// are kept.
func (u *routineUser) withDeletion(action func(name string) error) error {
	name := pickOne(u.random, u.folders)
	if name == "INBOX" {
		return errNothingToDo
	}

	u.folders = slices.DeleteFunc(u.folders, func(folder string) bool { return folder == name })
	u.messages = slices.DeleteFunc(u.messages, func(l filedMessage) bool { return l.folder == name })
	return action(name)
}

// User actions.

// do runs an action in the user's session, which stays open as a mail client's would.
func (u *routineUser) do(what string, action func() error) (err error) {
	if u.session == nil {
		u.recordEvent("LOGIN")
		if u.session, err = u.active.logIn(u.name); err != nil {
			return err
		}
	}

	u.recordEvent(what)
	if err := action(); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// doWith runs an action with the UIDs of a message in its folder.
func (u *routineUser) doWith(l filedMessage, what string, action func(uids []imap.UID) error) error {
	return u.do(fmt.Sprintf("%s: %s in %s", what, l.subject(), l.folder), func() error {
		folder, err := u.session.ReadFolder(l.folder, mailuser.ReadOptions{})
		if err != nil {
			return err
		}

		var uids []imap.UID
		for _, m := range folder.Messages {
			if m.Number == l.number {
				uids = append(uids, m.UID)
			}
		}
		if uids == nil {
			return errors.New("the message is missing")
		}
		return errors.Join(action(uids), u.session.Unselect().Wait())
	})
}

func (u *routineUser) logOut() {
	if u.session != nil {
		u.recordEvent("LOGOUT")
		_ = u.session.Logout().Wait() // all other commands have been answered
		u.session.Close()
		u.session = nil
	}
}

// runDialogue sends LMTP or POP3 commands, all of which must succeed.
func runDialogue(addr string, commands ...string) error {
	c, err := textproto.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer c.Close()

	for i := 0; ; i++ {
		line, err := c.ReadLine()
		for err == nil && strings.HasPrefix(line, "250-") {
			line, err = c.ReadLine()
		}
		if err != nil || strings.IndexAny(line, "+23") != 0 {
			return errors.Join(fmt.Errorf("%s replied %q", addr, line), err)
		}
		if i == len(commands) {
			return nil
		}
		if err := c.PrintfLine("%s", commands[i]); err != nil {
			return err
		}
	}
}

func (u *routineUser) receive() error {
	text := u.addMessage("INBOX")
	stamp := fmt.Sprintf("X-Mailraft-Id: %024d; %s\r\n", u.lastNumber, firstDelivery)
	u.recordEvent(fmt.Sprint("LMTP delivers letter ", u.lastNumber))
	return runDialogue(u.active.lmtp, "LHLO mx", "MAIL FROM:<s@sender.example>", "RCPT TO:<"+u.name+">", "DATA", stamp+text+".")
}

func (u *routineUser) appendMessage() error {
	folder := pickOne(u.random, u.folders)
	text := u.addMessage(folder)
	return u.do(fmt.Sprintf("APPEND letter %d to %s", u.lastNumber, folder), func() error { return u.session.Save(folder, []byte(text)) })
}

var routineFlags = []string{`\Seen`, `\Flagged`, `\Answered`, "$Junk", "Later"}

func (u *routineUser) changeFlag() error {
	return u.withMessage(func(l filedMessage, _ string) error {
		isAdded, flag := pickOne(u.random, []bool{true, true, false}), imap.Flag(pickOne(u.random, routineFlags))
		if isAdded {
			return u.doWith(l, "add "+string(flag), func(uids []imap.UID) error { return u.session.AddFlag(flag, uids...) })
		}
		return u.doWith(l, "remove "+string(flag), func(uids []imap.UID) error { return u.session.RemoveFlag(flag, uids...) })
	})
}

func (u *routineUser) moveMessage() error {
	return u.withMessage(func(l filedMessage, target string) error {
		if target == l.folder {
			return errNothingToDo
		}
		u.recordCopy(l, target)
		u.recordDeletion(l)
		return u.doWith(l, "MOVE to "+target, func(uids []imap.UID) error { return u.session.MoveTo(target, uids...) })
	})
}

func (u *routineUser) copyMessage() error {
	return u.withMessage(func(l filedMessage, target string) error {
		u.recordCopy(l, target)
		u.copied = append(u.copied, l)
		return u.doWith(l, "COPY to "+target, func(uids []imap.UID) error { return u.session.CopyTo(target, uids...) })
	})
}

// expungeCopied completes a move for a client that doesn't support MOVE.
func (u *routineUser) expungeCopied() error {
	for len(u.copied) > 0 {
		l := u.copied[0]
		if u.copied = u.copied[1:]; slices.Contains(u.messages, l) {
			return u.expunge(l)
		}
	}
	return errNothingToDo
}

func (u *routineUser) deleteMessage() error {
	return u.withMessage(func(l filedMessage, _ string) error { return u.expunge(l) })
}

func (u *routineUser) expunge(l filedMessage) error {
	u.recordDeletion(l)
	return u.doWith(l, "EXPUNGE", func(uids []imap.UID) error { return u.session.Remove(uids...) })
}

// deleteByPOP3 deletes the first message in INBOX. It relies on each folder's
// messages being recorded in UID order.
func (u *routineUser) deleteByPOP3() error {
	first := slices.IndexFunc(u.messages, func(l filedMessage) bool { return l.folder == "INBOX" })
	if first < 0 {
		return errNothingToDo
	}

	u.recordEvent("POP3 deletes " + u.messages[first].subject())
	u.messages = slices.Delete(u.messages, first, first+1)
	return runDialogue(u.active.pop3, "USER "+u.name, "PASS "+dovecotPassword, "DELE 1", "QUIT")
}

func (u *routineUser) createFolder() error {
	name := pickOne(u.random, routineFolders)
	if slices.Contains(u.folders, name) {
		return errNothingToDo
	}

	u.folders = append(u.folders, name)
	return u.do("CREATE "+name, func() error { return u.session.Create(name, nil).Wait() })
}

func (u *routineUser) renameFolder() error {
	return u.withRenaming(func(old, name string) error {
		return u.do("RENAME "+old+" "+name, func() error { return u.session.Rename(old, name, nil).Wait() })
	})
}

func (u *routineUser) deleteFolder() error {
	return u.withDeletion(func(name string) error {
		return u.do("DELETE "+name, func() error { return u.session.Delete(name).Wait() })
	})
}

func (u *routineUser) changeSubscription() error {
	subscribes, name := pickOne(u.random, []bool{true, true, false}), pickOne(u.random, u.folders)
	if subscribes {
		return u.do("SUBSCRIBE "+name, func() error { return u.session.Subscribe(name).Wait() })
	}
	return u.do("UNSUBSCRIBE "+name, func() error { return u.session.Unsubscribe(name).Wait() })
}

// Administrator jobs.

// runOn runs a doveadm mail command for the user on d and returns its output.
func (u *routineUser) runOn(d syncPeer, input, name string, args ...string) (string, error) {
	words := slices.Concat(strings.Fields(name), []string{"-u", u.name}, args)
	u.recordEvent("doveadm " + strings.Join(words, " "))

	var messages strings.Builder
	cmd := d.command(append([]string{"doveadm", "-c", d.config()}, words...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &messages
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("doveadm %q: %w: %s", words, err, &messages)
	}
	return string(out), nil
}

func (u *routineUser) run(name string, args ...string) error {
	_, err := u.runOn(u.active, "", name, args...)
	return err
}

// skipWithoutExpunged tolerates the error from a job that ran before Dovecot
// created Expunged.
func skipWithoutExpunged(err error) error {
	if err != nil && strings.Contains(err.Error(), "Mailbox doesn't exist: "+expunged) {
		return errNothingToDo
	}
	return err
}

// ignoreDeletedParents tolerates the error from a job that covers all folders.
// doveadm complains about a deleted parent folder that's still listed, but
// continues.
func ignoreDeletedParents(err error) error {
	if err != nil && strings.Contains(err.Error(), "Mailbox doesn't exist: ") {
		return nil
	}
	return err
}

func (u *routineUser) runExpunge() error {
	return u.withMessage(func(l filedMessage, _ string) error {
		switch u.random.IntN(4) {
		case 0:
			return skipWithoutExpunged(u.run("expunge", "mailbox", expunged, "all"))
		case 1:
			u.messages = slices.DeleteFunc(u.messages, func(other filedMessage) bool { return other.number == l.number })
			return ignoreDeletedParents(u.run("expunge", "mailbox", "*", "subject", l.subject()))
		case 2:
			if l.folder != "INBOX" {
				u.messages = slices.DeleteFunc(u.messages, func(other filedMessage) bool { return other.folder == l.folder })
				return u.run("expunge", "mailbox", l.folder, "all")
			}
		}
		u.recordDeletion(l)
		return u.run("expunge", "mailbox", l.folder, "subject", l.subject())
	})
}

func (u *routineUser) runMove() error {
	return u.withMessage(func(l filedMessage, target string) error {
		if target == l.folder {
			return errNothingToDo
		}
		u.recordCopy(l, target)
		u.recordDeletion(l)
		return u.run("move", target, "mailbox", l.folder, "subject", l.subject())
	})
}

// runUndelete restores a recently deleted message, as a helpdesk would.
func (u *routineUser) runUndelete() error {
	number := u.lastNumber - u.random.IntN(20)
	subject := formatSubject(number)
	isShown := slices.ContainsFunc(u.messages, func(l filedMessage) bool { return l.number == number })
	if isShown || number < 1 {
		return errNothingToDo
	}

	if err := u.run("move", "INBOX", "mailbox", expunged, "subject", subject); err != nil {
		return skipWithoutExpunged(err)
	}
	return u.recordArrivals(number)
}

func (u *routineUser) runDeduplicate() error {
	return u.withMessage(func(chosen filedMessage, _ string) error {
		isSeen := map[filedMessage]bool{}
		u.messages = slices.DeleteFunc(u.messages, func(l filedMessage) bool {
			isDuplicate := isSeen[l] && l.folder == chosen.folder
			isSeen[l] = true
			return isDuplicate
		})
		return u.run("deduplicate", "-m", "mailbox", chosen.folder)
	})
}

func (u *routineUser) runSave() error {
	folder := pickOne(u.random, u.folders)
	_, err := u.runOn(u.active, u.addMessage(folder), "save", "-m", folder)
	return err
}

func (u *routineUser) runFlags() error {
	name := pickOne(u.random, []string{"flags add", "flags remove"})
	return u.run(name, pickOne(u.random, routineFlags), "mailbox", pickOne(u.random, u.folders))
}

func (u *routineUser) runRename() error {
	return u.withRenaming(func(old, name string) error { return u.run("mailbox rename", old, name) })
}

func (u *routineUser) runDelete() error {
	return u.withDeletion(func(name string) error { return u.run("mailbox delete", name) })
}

// runMaintenance runs a job that doesn't change any messages.
func (u *routineUser) runMaintenance() error {
	switch u.random.IntN(4) {
	case 0:
		return u.run("purge")
	case 1:
		u.logOut() // Dovecot closes a session after rebuilding its index
		defer u.awaitRebuilds()
		return u.run("force-resync", pickOne(u.random, u.folders))
	case 2:
		return u.run("index", pickOne(u.random, u.folders))
	}
	return u.run("quota recalc")
}

// awaitRebuilds waits until Dovecot has stopped rebuilding the user's indexes.
// With mdbox, any process that had the mailbox open during "doveadm
// force-resync" rebuilds them again, which would disconnect the user's next
// session.
func (u *routineUser) awaitRebuilds() {
	count := func() int {
		log, _ := os.ReadFile(filepath.Join(u.active.dir, "dovecot.log")) // an unread log has no rebuilds
		return strings.Count(string(log), u.name+"/Maildir/storage: rebuilding indexes")
	}

	last := 0
	for range 10 {
		now := count()
		if now == last {
			return
		}
		last = now
		time.Sleep(3 * time.Second)
	}
}

func (u *routineUser) backupDir(d syncPeer) string {
	return filepath.Join(d.dir, "mail", ".backup-"+u.name)
}

// backUp updates a server's backup. If doveadm can't, as happens after some
// folder changes, it starts a fresh one.
func (u *routineUser) backUp(d syncPeer) error {
	dir := u.backupDir(d)
	if _, err := u.runOn(d, "", "backup", "maildir:"+dir); err == nil {
		return nil
	}

	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	_, err := u.runOn(d, "", "backup", "maildir:"+dir)
	return err
}

func (u *routineUser) runBackup() error {
	u.hasBackup = true
	return ignoreChangesDuringBackup(u.backUp(u.active))
}

func (u *routineUser) runPassiveBackup() error {
	u.recordEvent("the next command runs on the passive server")
	if err := u.backUp(u.passive); err != nil {
		u.recordEvent(err.Error()) // the service can change or delete the folders that doveadm is reading
	}
	return nil
}

// ignoreChangesDuringBackup tolerates the exit code that doveadm returns when
// the replication service changes Expunged during the backup.
func ignoreChangesDuringBackup(err error) error {
	if err != nil && strings.Contains(err.Error(), "exit status 2:") {
		return nil
	}
	return err
}

// runImport restores all copies of a message from the last backup.
func (u *routineUser) runImport() error {
	if !u.hasBackup {
		return errNothingToDo
	}
	return u.withMessage(func(l filedMessage, _ string) error {
		err := u.run("import", "maildir:"+u.backupDir(u.active), "", "subject", l.subject(), "not", "mailbox", expunged)
		return errors.Join(ignoreDeletedParents(err), u.recordArrivals(l.number))
	})
}

// recordArrivals records any additional copies of a message that a job stored.
// It has to query Dovecot, because the test doesn't track the contents of the
// job's source.
func (u *routineUser) recordArrivals(number int) error {
	out, err := u.runOn(u.active, "", "-f flow fetch", "mailbox", "subject", formatSubject(number), "not", "mailbox", expunged)
	known := slices.Clone(u.messages)

	for line := range strings.Lines(out) {
		l := filedMessage{folder: strings.TrimSpace(strings.TrimPrefix(line, "mailbox=")), number: number}
		if i := slices.Index(known, l); i >= 0 {
			known = slices.Delete(known, i, i+1)
			continue
		}

		u.messages = append(u.messages, l)
		if !slices.Contains(u.folders, l.folder) {
			u.folders = append(u.folders, l.folder)
		}
	}
	return err
}
