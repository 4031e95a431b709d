package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/dovecot"
)

// The model is a Dovecot in memory, with the settings and the hook of our setup, and with one user. This file has its storage, what
// users and faults do to it, and the hook that raises UIDs. model_doveadm_test.go has the commands, and model_sync_test.go
// "doveadm sync". replay_test.go compares the model with real Dovecots.
//
// Unlike Dovecot, the model notices a lost file at once, and has no quota, no subfolders and no renaming.

const modelUser = "ann"

// The model shares no constant with the rules, because it stands for Dovecot and our hook.
const (
	uidBlock         = 1 << 16
	removedPattern   = dovecot.RemovedFolder + "*"
	quarantinePrefix = dovecot.RemovedPrefix + "quarantine-"
	acceptedPrefix   = dovecot.RemovedPrefix + "accepted-"
)

type number = mailbox.Number

func isHidden(name string) bool { return strings.HasPrefix(name, dovecot.RemovedPrefix) }

// modelServer is one server. It implements mailServer.
type modelServer struct {
	subscriptions string // one folder per line; only tests change it
	logouts       int    // each one touches the list index

	*modelWorld
	other *modelServer
	block number // the first block of UIDs that the service has announced

	waivers []string // the arguments of the last "waive"

	home     modelHome
	snapshot modelHome
}

// modelWorld has what both servers share.
type modelWorld struct {
	now    func() time.Time
	serial number // gives out GUIDs and values of UIDVALIDITY, and orders the changes of flags
	// foldersLeft is the number of folders that "doveadm sync" completes before it is killed, or notLimited.
	foldersLeft  int
	beforeFolder func(name string) // runs before "doveadm sync" copies a folder
	waivedClaims int
	archived     map[int]bool // the letters in mailboxes that were archived
}

const notLimited = -1

// modelHome is the user's home directory.
type modelHome struct {
	folders  map[string]*modelFolder // by name, including Expunged and the hidden ones
	deleted  map[string]bool         // the GUIDs of deleted folders
	marked   number                  // the block in the marker; 0: there is no marker
	isRaised bool                    // the marker says so; it does not if the user had no folder

	deliveredAt time.Time // the time of the marker
	lastRead    string    // the indexes at the last reading, which Dovecot also writes to them
}

type modelFolder struct {
	guid                   string
	validity, next, modSeq number
	messages               []modelMessage    // in the order of their UIDs
	expunges               map[number]string // the log: the GUID of each former UID, or "" if its file was lost
}

type modelMessage struct {
	uid             number
	guid            string
	letter          int
	stamp           mail.Stamp
	received, saved time.Time
	flags           map[string]flagChange // never changed in place, so that copies can share it
}

type flagChange struct {
	isSet  bool
	serial number
}

func newModelServers(now func() time.Time) (*modelWorld, [2]mailServer) {
	w := &modelWorld{now: now, foldersLeft: notLimited, beforeFolder: func(string) {}, archived: map[int]bool{}}
	a, b := &modelServer{modelWorld: w, home: newHome()}, &modelServer{modelWorld: w, home: newHome()}
	a.other, b.other = b, a
	return w, [2]mailServer{a, b}
}

func newHome() modelHome {
	return modelHome{folders: map[string]*modelFolder{}, deleted: map[string]bool{}}
}

func (h modelHome) clone() modelHome {
	copied := h
	copied.folders, copied.deleted = map[string]*modelFolder{}, maps.Clone(h.deleted)
	for name, f := range h.folders {
		copied.folders[name] = f.clone()
	}
	return copied
}

func (f *modelFolder) clone() *modelFolder {
	copied := *f
	copied.messages, copied.expunges = slices.Clone(f.messages), maps.Clone(f.expunges)
	return &copied
}

func (w *modelWorld) count() number {
	w.serial++
	return w.serial
}

// openFolder returns a folder, which it creates if necessary. In a Maildir, the other folders lie within INBOX.
func (s *modelServer) openFolder(name string) *modelFolder {
	if name != "INBOX" && !isHidden(name) {
		s.openFolder("INBOX")
	}

	if s.home.folders[name] == nil {
		n := s.count()
		s.home.folders[name] = &modelFolder{guid: fmt.Sprint("folder", n), validity: n, next: 1, modSeq: 1, expunges: map[number]string{}}
	}
	return s.home.folders[name]
}

// listOwn returns the names of the user's folders. A new user has none, not even INBOX.
func (s *modelServer) listOwn() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.home.folders)), isHidden)
}

// find returns the position of a UID, or of the next higher one.
func (f *modelFolder) find(uid number) (position int, exists bool) {
	return slices.BinarySearchFunc(f.messages, uid, func(m modelMessage, uid number) int { return int(m.uid - uid) })
}

// store adds a copy of a message with the next UID.
func (s *modelServer) store(folder string, m modelMessage) {
	f := s.openFolder(folder)
	m.uid, m.saved = f.next, s.now()
	f.messages = append(f.messages, m)
	f.next++
	f.modSeq++
}

// expunge removes a message. As the plugin lazy_expunge does, it first copies it to the folder keeper, unless that is "".
func (s *modelServer) expunge(folder string, uid number, keeper string) {
	f := s.home.folders[folder]
	i, _ := f.find(uid)
	if keeper != "" && keeper != folder {
		s.store(keeper, f.messages[i])
	}

	f.expunges[uid] = f.messages[i].guid
	f.messages = slices.Delete(f.messages, i, i+1)
	f.modSeq++
}

func (s *modelServer) removeFolder(folder, keeper string) {
	f := s.home.folders[folder]
	for len(f.messages) > 0 {
		s.expunge(folder, f.messages[0].uid, keeper)
	}
	s.home.deleted[f.guid] = true
	delete(s.home.folders, folder)
}

func (s *modelServer) setFlag(folder string, uid number, flag string, isSet bool) {
	f := s.home.folders[folder]
	i, _ := f.find(uid)
	flags := map[string]flagChange{}
	maps.Copy(flags, f.messages[i].flags)
	flags[flag] = flagChange{isSet: isSet, serial: s.count()}
	f.messages[i].flags = flags
	f.modSeq++
}

// describeIndexes returns a text that changes with each change of the user's folders. A lost file is such a change, too.
func (s *modelServer) describeIndexes() string {
	var text []byte
	for _, name := range s.listOwn() {
		f := s.home.folders[name]
		text = append(text, name+f.guid...)
		text = strconv.AppendInt(append(text, ' '), int64(f.next), 10)
		text = strconv.AppendInt(append(text, ' '), int64(f.modSeq), 10)
		for _, m := range f.messages {
			text = append(text, m.guid...)
		}
	}
	return string(text)
}

// takeFingerprint returns zero while the user has no folder. The first reading after each change also changes the fingerprint.
func (s *modelServer) takeFingerprint(l doveadm.Location) doveadm.Fingerprint {
	indexes := s.describeIndexes()
	if indexes == "" || l.Index == "" {
		return 0
	}
	return l.NewFingerprint(indexes+s.home.lastRead+strconv.Itoa(s.logouts), s.home.deliveredAt)
}

// claim creates Expunged, and raises the UIDs of all folders at the first use in an activation, as our hook does.
func (s *modelServer) claim(block number) {
	if block == 0 || s.home.marked >= block && s.home.isRaised {
		return
	}
	block = max(block, s.home.marked)
	s.home.marked, s.home.isRaised = block, len(s.listOwn()) > 0

	s.openFolder(mail.ExpungedFolder)
	if !s.home.isRaised {
		return
	}
	if s.isWaived(block) {
		s.waivedClaims++
		return
	}

	for _, name := range s.listOwn() {
		f := s.home.folders[name]
		target := (f.next+uidBlock/2)/uidBlock + 1
		if target > block {
			target += (target + block) % 2
		}
		f.next, f.modSeq = max(target, block)*uidBlock, max(f.modSeq+1<<32, block<<32)
	}
}

func (s *modelServer) isWaived(block number) bool {
	if len(s.waivers) == 0 || parseNumber(s.waivers[0]) != block {
		return false
	}
	return slices.Contains(s.waivers, string(mailbox.NewWaiver(modelUser, s.readStatus([]string{"*"}))))
}

// deliver runs our Sieve script, and stores the message unless that has found it.
func (s *modelServer) deliver(letter int, stamp mail.Stamp) {
	isEvidence := func(m modelMessage) bool { return m.stamp.ID == stamp.ID && !m.flags[mail.DuplicateKeyword].isSet }
	for _, name := range s.listOwn() {
		if stamp.Repeated && slices.ContainsFunc(s.home.folders[name].messages, isEvidence) {
			return
		}
	}

	if s.block > 0 {
		s.claim(max(s.block, 2*number(stamp.Activation)+s.block%2))
		s.home.deliveredAt = s.now()
	}
	s.store("INBOX", s.newMessage(letter, stamp))
}

func (s *modelServer) newMessage(letter int, stamp mail.Stamp) modelMessage {
	return modelMessage{guid: fmt.Sprint("message", s.count()), letter: letter, stamp: stamp, received: s.now()}
}

func (s *modelServer) logIn() { s.claim(s.block) }

// act does one thing in a session of its own.
func (s *modelServer) act(a action) {
	s.logIn()
	switch a.kind {
	case writes:
		s.store(a.target, s.newMessage(a.letter, mail.Stamp{}))
	case marksRead:
		s.setFlag(a.folder, a.uid, `\Seen`, true)
	case moves:
		i, _ := s.home.folders[a.folder].find(a.uid)
		s.store(a.target, s.home.folders[a.folder].messages[i])
		s.expunge(a.folder, a.uid, mail.ExpungedFolder)
	case deletes:
		s.expunge(a.folder, a.uid, mail.ExpungedFolder)
	case deletesFolder:
		s.removeFolder(a.folder, mail.ExpungedFolder)
	}
}

func (s *modelServer) loseFile(m shown) {
	s.expunge(m.Folder, m.UID, "")
	s.home.folders[m.Folder].expunges[m.UID] = ""
}

func (s *modelServer) loseVolume()      { s.home = newHome() }
func (s *modelServer) takeSnapshot()    { s.snapshot = s.home.clone() }
func (s *modelServer) restoreSnapshot() { s.home = s.snapshot.clone() }
