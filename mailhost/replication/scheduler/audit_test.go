package scheduler

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication"
)

// This file knows the mail that the user of a history should have, and checks the promises of docs/operations/failover.md:
//
//  1. Mail that the user has not deleted is in a folder, unless a fault has destroyed its only copy.
//  2. Deleted mail stays deleted.
//  3. The passive server has all that a report claims.
//  4. The mailbox is suspended, or has quarantined mail, only after damage that can have cost mail.
//  5. A UID never names two messages.
//  6. The passive server keeps no needless tombstones.
//
// Each exception in this file is a limit that the guide or DESIGN.md admits.

// audit is the knowledge of a history.
type audit struct {
	letters []*letter // by the number in the subject
	uids    map[uidName]int
	settled []shown // the mail of both servers after the last round that was complete and undisturbed

	// These fields describe the present episode.
	maySuspend  bool
	hidesDamage bool // the user's actions can hide that the active server was rolled back

	recent

	story    []string // all events, for the message of a failure
	outcomes []string // what the user has had at the end of each episode
	broken   error    // the first broken promise
}

// recent describes the time since the last round that was complete and undisturbed.
type recent struct {
	isInterrupted bool // something has happened during a round
	failovers     int
	deletedFolder []*letter // those that the user has deleted with their folder
	leftWork      []*letter // those that have left Work, the only folder that the user deletes
	lostFiles     []*letter
}

type letter struct {
	id     mail.ID // zero if the user has written it
	sentAt time.Time
	fate   fate

	isChanged     bool // no complete round has seen what the user has last done to it
	isJustMoved   bool // no round has found the mailbox unchanged since the user has moved it
	isDisputed    bool // it was changed before a failover, and the servers have not been merged
	isResubmitted bool
	// mayBeRemoved means that its loss can pass for a deletion. A server must then keep it in RemovedFolder.
	mayBeRemoved bool
	// lacksTombstone means that the user has deleted it, and that Expunged has no tombstone.
	lacksTombstone bool
}

// fate says whether the user must see a letter.
type fate int

const (
	kept fate = iota
	deleted
	open // either is right
)

type uidName struct {
	folder        string
	validity, uid number
}

func (a *audit) tell(format string, args ...any) {
	a.story = append(a.story, fmt.Sprintf(format, args...))
}

func (a *audit) fail(format string, args ...any) {
	a.tell("FAILED: "+format, args...)
	if a.broken == nil {
		a.broken = fmt.Errorf(format, args...)
	}
}

func (a *audit) addLetter() int {
	a.letters = append(a.letters, &letter{isChanged: true})
	return len(a.letters) - 1
}

func countVisible(all []shown, n int) (count int) {
	for _, m := range all {
		if m.isVisible() && int(m.Letter) == n {
			count++
		}
	}
	return count
}

// showsLoss reports whether the service can tell a lost file of the letter from a deletion. A move leaves the same tombstones.
func (l *letter) showsLoss() bool { return l.fate == kept && !l.isJustMoved }

// noteAction records what an action means. all is what the user sees before it.
func (a *audit) noteAction(done action, all []shown) {
	for _, m := range all {
		isConcerned := m.UID == done.uid || done.kind == deletesFolder || done.kind == seesExpiry && m.UID < done.uid
		if m.Folder != done.folder || !isConcerned {
			continue
		}

		l := a.letters[m.Letter]
		switch {
		case done.kind == seesExpiry:
			l.lacksTombstone = true
			continue
		case done.kind == marksRead || done.kind == moves:
			if l.fate == deleted { // the other server has the deletion
				l.fate = open
			}
		case l.isDisputed || countVisible(all, int(m.Letter)) > 1:
			l.fate = open
		default:
			l.fate, l.lacksTombstone = deleted, done.kind == isExpunged
		}
		l.isChanged, l.isJustMoved = true, l.isJustMoved || done.kind == moves
		if m.Folder == "Work" {
			a.leftWork = append(a.leftWork, l)
		}
		if done.kind == deletesFolder {
			a.deletedFolder = append(a.deletedFolder, l)
		}
	}
}

func (a *audit) noteResubmission(l *letter) {
	l.isResubmitted = true
	if l.fate == deleted && l.lacksTombstone {
		l.fate = open
	}
}

func (a *audit) noteFailover() {
	a.failovers++
	for _, l := range a.letters {
		l.isDisputed = l.isDisputed || l.isChanged
	}
}

// noteDamage records what the damage of a server has destroyed. before is what that server had.
func (h *history) noteDamage(s side, before []shown) {
	survivors, removed := h.list(s.Other()), h.listFolders(s.Other(), removedPattern)
	hadOwnChanges := s == h.active || h.failovers > 0
	if !hadOwnChanges {
		return
	}

	h.maySuspend = true
	if s == h.active { // a passive server raises its UIDs before it is used again
		clear(h.uids)
	}
	for n, l := range h.letters {
		wasOnlyCopy := l.id.IsZero() && countVisible(before, n) > 0 && countVisible(survivors, n) == 0
		// An interrupted push may have copied only the tombstone of a move, which then keeps the Safety Net from storing the letter.
		isOnlyTombstone := h.isInterrupted && l.isJustMoved && countVisible(survivors, n) == 0 && countVisible(removed, n) == 0
		if wasOnlyCopy || isOnlyTombstone || l.fate == deleted {
			l.fate = open
		}
	}
}

func (a *audit) noteQuarantine() { a.noteRecovery(errors.New("it has quarantined mail")) }

func (a *audit) noteRecovery(reason error) {
	if !a.maySuspend {
		a.fail("the mailbox needs an administrator without a cause: %v", reason)
	}
	for _, l := range a.letters {
		if l.fate == deleted {
			l.fate = open
		}
	}
}

// checkCompleteRound checks the report of a round without a failure. before is what the active server had at its start.
func (h *history) checkCompleteRound(before []shown, isUndisturbed bool) {
	h.noteLimits()
	if h.hidesDamage {
		return
	}

	onActive, onPassive := h.list(h.active), h.list(h.active.Other())
	for _, m := range before {
		if slices.Contains(onActive, m) && !slices.ContainsFunc(onPassive, m.isAt) {
			h.fail("the passive server is reported complete, but lacks %v", m)
		}
	}
	if !isUndisturbed {
		return
	}

	if !slices.Equal(onActive, onPassive) {
		h.fail("the passive server is reported complete, but has\n%v\nwhile the active one has\n%v", onPassive, onActive)
	}
	for _, l := range h.letters {
		l.isChanged, l.isDisputed = false, false
	}
	h.recent, h.settled = recent{}, onActive
}

// noteLimits marks the letters that a coincidence since the last complete round may have hit.
func (a *audit) noteLimits() {
	for _, l := range a.lostFiles {
		l.mayBeRemoved = l.mayBeRemoved || len(a.deletedFolder) > 0
	}

	// A merge unites a folder that was deleted and created again with its old self.
	for _, l := range a.leftWork {
		if a.failovers > 0 && len(a.deletedFolder) > 0 && l.fate == deleted {
			l.fate = open
		}
	}

	// The user deletes a folder during a merge, while the other server has new mail in it.
	for _, l := range a.letters {
		l.mayBeRemoved = l.mayBeRemoved || l.isDisputed && a.isInterrupted && len(a.deletedFolder) > 0
	}

	// Without a tombstone in Expunged, nothing tells a merge that a duplicate was deleted.
	for _, l := range a.letters {
		if a.failovers > 0 && l.fate == deleted && l.lacksTombstone {
			l.fate = open
		}
	}
}

func (m shown) isAt(o shown) bool {
	return m.Folder == o.Folder && m.UID == o.UID && m.Letter == o.Letter
}

// auditEpisode compares what the user has with the fate of each letter. An open fate is then decided.
func (h *history) auditEpisode() {
	all := h.list(h.active)
	h.tell("the user has %v", all)
	h.outcomes = append(h.outcomes, fmt.Sprint(slices.DeleteFunc(slices.Clone(all), func(m shown) bool { return !m.isVisible() })))
	h.maySuspend = false
	h.checkCopies()

	for n, l := range h.letters {
		isVisible := countVisible(all, n) > 0
		if !isVisible && (l.mayBeRemoved || h.hidesDamage) && h.isRetrievable(n) {
			l.fate = open
		}
		l.mayBeRemoved, l.isJustMoved = false, false

		switch {
		case l.fate == kept && !isVisible:
			h.fail("#%d is lost", n)
		case l.fate == deleted && isVisible:
			h.fail("#%d was deleted, and has come back", n)
		case isVisible:
			l.fate = kept
		case l.fate == open:
			l.fate, l.lacksTombstone = deleted, true
		}
	}
}

// checkCopies checks that the passive server has no further copy of a letter that the user sees.
func (h *history) checkCopies() {
	// A server keeps the tombstones from its active time until the first comparison, which an unchanged mailbox gets within an hour.
	if replication.ReadSummary(h, modelUser).Activation != h.activation {
		return
	}

	passive := h.active.Other()
	all := h.list(passive)
	hidden := slices.DeleteFunc(slices.Clone(all), func(m shown) bool { return m.isVisible() || strings.Contains(m.Flags, mail.DuplicateKeyword) })

	// Duplicates are different messages with the same letter.
	for _, m := range slices.Concat(hidden, h.listFolders(passive, removedPattern)) {
		if countVisible(all, int(m.Letter)) > 0 && !h.letters[m.Letter].isResubmitted {
			h.fail("the passive server keeps the needless tombstone %v", m)
		}
	}
}

// isRetrievable reports whether a server keeps a letter where an administrator can find it: in the hidden folder, or in a
// mailbox that was archived. Only the model knows the latter.
func (h *history) isRetrievable(n int) bool {
	both := slices.Concat(h.listFolders(local, removedPattern), h.listFolders(peer, removedPattern))
	return countVisible(both, n) > 0 || h.world == nil || h.world.archived[n]
}

// noteLateUse records that both servers have changes of their own, and that the user has seen those of the former one.
func (h *history) noteLateUse(former side) {
	h.noteFailover()
	h.checkUIDs(former, h.list(former))
}

// checkUIDs compares what a server shows with all that the user has seen before, on either server.
func (h *history) checkUIDs(s side, all []shown) {
	var folders []mailbox.Folder
	table := h.mustExecute(s, doveadm.Command{Name: "mailbox status", Args: []string{"uidvalidity", "*"}, Columns: "mailbox uidvalidity"})
	if err := json.Unmarshal(table, &folders); err != nil {
		panic(err)
	}

	for _, m := range all {
		i := slices.IndexFunc(folders, func(f mailbox.Folder) bool { return f.Name == m.Folder })
		name := uidName{folder: m.Folder, validity: folders[i].UIDValidity, uid: m.UID}
		if n, isKnown := h.uids[name]; isKnown && n != int(m.Letter) {
			h.fail("%+v has named #%d, and now names #%d", name, n, m.Letter)
		}
		h.uids[name] = int(m.Letter)
	}
}
