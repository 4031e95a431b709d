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

// This file tracks which mail the user should have during a history, and checks
// the guarantees in docs/pair/failover.md:
//
//  1. Mail that the user hasn't deleted is in a folder, unless a fault
//     destroyed its only copy.
//  2. Deleted mail stays deleted.
//  3. The passive server has everything that a report says it has.
//  4. The mailbox is suspended, or mail is quarantined, only after damage that
//     could have lost mail.
//  5. A UID never refers to two different messages.
//  6. The passive server doesn't keep redundant tombstones.
//
// Every exception made here is a known limit documented in that guide or in
// DESIGN.md.

// audit is the test oracle for a history. A round is "complete" if it ends
// without failures, and "undisturbed" if nothing else happens while it runs.
type audit struct {
	letters []*letter // indexed by the number in the subject
	uids    map[uidName]int
	settled []listedMessage // mail on both servers after the last complete, undisturbed round

	// These fields describe the current scenario.
	maySuspend           bool
	mayQuarantine        bool // one of the guard's known limits may apply, or it may find a hidden loss
	hasExpiry, hasDamage bool
	hidesDamage          bool // user activity may mask a rollback of the active server

	recent

	eventLog  []string // all events, printed on failure
	outcomes  []string // the user's mail at the end of each scenario
	violation error    // the first guarantee that was violated
}

// recent records what has happened since the last complete, undisturbed round.
type recent struct {
	isInterrupted     bool // something happened during a round
	isPassiveExpunged bool // the next push will fail, and be repeated
	hasExpunge        bool // someone ran "doveadm expunge"
	failovers         int
	deletedFolder     []*letter // deleted along with their folder
	leftWork          []*letter // acted on while in Work, the only folder that the user deletes
	lostFiles         []*letter
}

// letter tracks one logical message, of which the servers may have several copies.
type letter struct {
	id     mail.ID // zero if the user wrote it
	sentAt time.Time
	fate   fate

	isChanged     bool // no complete round has seen the user's last change
	isJustMoved   bool // moved, and no round has found the mailbox unchanged since
	isDisputed    bool // changed before a failover, and not merged since
	isResubmitted bool
	// mayBeRemoved is set if losing the letter could be mistaken for a
	// deletion. A server must then keep it in RemovedFolder.
	mayBeRemoved bool
	// missingTombstone is set if the user deleted the letter but Expunged has
	// no tombstone for it.
	missingTombstone bool
}

// fate specifies whether a letter should be visible to the user.
type fate int

const (
	kept fate = iota
	deleted
	open // either outcome is acceptable
)

type uidName struct {
	folder        string
	validity, uid number
}

func (a *audit) logf(format string, args ...any) {
	a.eventLog = append(a.eventLog, fmt.Sprintf(format, args...))
}

func (a *audit) fail(format string, args ...any) {
	a.logf("FAILED: "+format, args...)
	if a.violation == nil {
		a.violation = fmt.Errorf(format, args...)
	}
}

func (a *audit) addLetter() int {
	a.letters = append(a.letters, &letter{isChanged: true})
	return len(a.letters) - 1
}

func countVisible(all []listedMessage, n int) (count int) {
	for _, m := range all {
		if m.isVisible() && int(m.Letter) == n {
			count++
		}
	}
	return count
}

// showsLoss reports whether the service could distinguish the loss of the
// letter's file from a deletion. It can't just after a move, which leaves the
// same tombstones.
func (l *letter) showsLoss() bool { return l.fate == kept && !l.isJustMoved }

// recordAction updates the expected state for a user action. all is what the
// user saw beforehand.
func (a *audit) recordAction(done action, all []listedMessage) {
	a.hasExpunge = a.hasExpunge || done.kind == isExpunged
	a.hasExpiry = a.hasExpiry || done.kind == seesExpiry
	for _, m := range all {
		isConcerned := m.UID == done.uid || done.kind == deletesFolder || done.kind == seesExpiry && m.UID < done.uid
		if m.Folder != done.folder || !isConcerned {
			continue
		}

		l := a.letters[m.Letter]
		switch {
		case done.kind == seesExpiry:
			l.missingTombstone = true
			a.maySuspend = a.maySuspend || a.isInterrupted && a.isPassiveExpunged // it expires during a failed push
			continue
		case done.kind == marksRead || done.kind == moves:
			if l.fate == deleted { // the other server has the deletion
				l.fate = open
			}
		case l.isDisputed || countVisible(all, int(m.Letter)) > 1:
			l.fate = open
		default:
			l.fate, l.missingTombstone = deleted, done.kind == isExpunged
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

func (a *audit) recordResubmission(l *letter) {
	l.isResubmitted = true
	if l.fate == deleted && l.missingTombstone {
		l.fate = open
	}
}

func (a *audit) recordFailover() {
	a.failovers++
	for _, l := range a.letters {
		l.isDisputed = l.isDisputed || l.isChanged
	}
}

// recordDamage updates the expected state after damage to server s. before is
// what that server had beforehand.
func (h *history) recordDamage(s side, before []listedMessage) {
	h.hasDamage = true
	survivors, removed := h.list(s.Other()), h.listFolders(s.Other(), removedPattern)
	hadOwnChanges := s == h.active || h.failovers > 0
	if !hadOwnChanges {
		return
	}

	h.maySuspend = true
	if s == h.active { // a passive server bumps its UIDs before it's used again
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

func (a *audit) recordQuarantine() {
	// Here, unlike in Dovecot, a tombstone can expire before a daily scan has put
	// it in the ledger. A snapshot may then bring the message back, or an expunge
	// on the passive server may have kept a copy.
	a.maySuspend = a.maySuspend || a.mayQuarantine || a.hasExpiry && a.hasDamage
	a.recordRecovery(errors.New("it has quarantined mail"))
}

func (a *audit) recordRecovery(reason error) {
	if !a.maySuspend {
		a.fail("mailbox needs an admin's decision for no reason: %v", reason)
	}
	for _, l := range a.letters {
		if l.fate == deleted {
			l.fate = open
		}
	}
}

// checkCompleteRound verifies the report from a round that had no failures.
// before is what the active server had when the round started.
func (h *history) checkCompleteRound(before []listedMessage, isUndisturbed bool) {
	h.recordKnownLimits()
	if h.hidesDamage {
		return
	}

	onActive, onPassive := h.list(h.active), h.list(h.active.Other())
	for _, m := range before {
		if slices.Contains(onActive, m) && !slices.ContainsFunc(onPassive, m.isAt) {
			h.fail("passive server was reported in sync, but is missing %v", m)
		}
	}
	if !isUndisturbed {
		return
	}

	if !slices.Equal(onActive, onPassive) {
		h.fail("passive server was reported in sync, but has\n%v\nwhile the active one has\n%v", onPassive, onActive)
	}
	for _, l := range h.letters {
		l.isChanged, l.isDisputed = false, false
	}
	h.recent, h.settled = recent{}, onActive
}

// recordKnownLimits relaxes the expectations for letters that may have hit a
// known limit since the last complete round.
func (a *audit) recordKnownLimits() {
	// The guard can blame a "doveadm expunge" on an interrupted sync that it overlaps.
	a.mayQuarantine = a.mayQuarantine || a.isInterrupted && a.failovers > 0 && a.hasExpunge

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
		a.mayQuarantine = a.mayQuarantine || l.mayBeRemoved
	}

	// Without a tombstone in Expunged, nothing tells a merge that a duplicate was deleted.
	for _, l := range a.letters {
		if a.failovers > 0 && l.fate == deleted && l.missingTombstone {
			l.fate = open
		}
	}
}

func (m listedMessage) isAt(o listedMessage) bool {
	return m.Folder == o.Folder && m.UID == o.UID && m.Letter == o.Letter
}

// auditScenario checks the user's mail against each letter's fate, then
// resolves any open fates to match the outcome.
func (h *history) auditScenario() {
	all := h.list(h.active)
	h.logf("the user has %v", all)
	h.outcomes = append(h.outcomes, fmt.Sprint(slices.DeleteFunc(slices.Clone(all), func(m listedMessage) bool { return !m.isVisible() })))
	h.maySuspend, h.mayQuarantine, h.hasExpiry, h.hasDamage = false, false, false, false
	h.checkCopies()

	for n, l := range h.letters {
		isVisible := countVisible(all, n) > 0
		if !isVisible && (l.mayBeRemoved || h.hidesDamage) && h.isRetrievable(n) {
			l.fate = open
		}
		l.mayBeRemoved, l.isJustMoved = false, false

		switch {
		case l.fate == kept && !isVisible:
			h.fail("#%d was lost", n)
		case l.fate == deleted && isVisible:
			h.fail("#%d reappeared after being deleted", n)
		case isVisible:
			l.fate = kept
		case l.fate == open:
			l.fate, l.missingTombstone = deleted, true
		}
	}
}

// checkCopies checks that the passive server has no redundant tombstones for
// letters that the user can see.
func (h *history) checkCopies() {
	// A server keeps the tombstones from its active time until the first comparison, which an unchanged mailbox gets within an hour.
	if replication.ReadSummary(h, modelUser).PushActivation != h.activation {
		return
	}

	passive := h.active.Other()
	all := h.list(passive)
	hidden := slices.DeleteFunc(slices.Clone(all), func(m listedMessage) bool { return m.isVisible() || strings.Contains(m.Flags, mail.DuplicateKeyword) })

	// Duplicates are different messages with the same letter.
	for _, m := range slices.Concat(hidden, h.listFolders(passive, removedPattern)) {
		if countVisible(all, int(m.Letter)) > 0 && !h.letters[m.Letter].isResubmitted {
			h.fail("passive server kept the redundant tombstone %v", m)
		}
	}
}

// isRetrievable reports whether an admin could still find a letter in a hidden
// folder or an archived mailbox. Only the model tracks archives, so it's always
// true in a replayable history, which may run against real servers.
func (h *history) isRetrievable(n int) bool {
	both := slices.Concat(h.listFolders(local, removedPattern), h.listFolders(peer, removedPattern))
	return countVisible(both, n) > 0 || h.world == nil || h.world.archived[n]
}

// recordLateUse records that both servers have unreplicated changes, and that
// the user has seen those on the former active server.
func (h *history) recordLateUse(former side) {
	h.recordFailover()
	h.checkUIDs(former, h.list(former))
}

// checkUIDs checks that a server's UIDs are consistent with everything the user
// has previously seen on either server.
func (h *history) checkUIDs(s side, all []listedMessage) {
	var folders []mailbox.Folder
	table := h.mustExecute(s, doveadm.Command{Name: "mailbox status", Args: []string{"uidvalidity", "*"}, Columns: "mailbox uidvalidity"})
	if err := json.Unmarshal(table, &folders); err != nil {
		panic(err)
	}

	for _, m := range all {
		i := slices.IndexFunc(folders, func(f mailbox.Folder) bool { return f.Name == m.Folder })
		name := uidName{folder: m.Folder, validity: folders[i].UIDValidity, uid: m.UID}
		if n, isKnown := h.uids[name]; isKnown && n != int(m.Letter) {
			h.fail("%+v was reused: it referred to #%d, and now refers to #%d", name, n, m.Letter)
		}
		h.uids[name] = int(m.Letter)
	}
}
