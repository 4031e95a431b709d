package replication

import (
	"cmp"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// parseMailbox parses one server's messages, written as FOLDER/UID=GUID, such
// as "INBOX/1=x Expunged/4=y". A GUID can have these suffixes:
//
//   - "*": a duplicate, from a later activation, of the message with the same
//     letter
//   - "+": the same, but the delivery isn't marked as repeated
//   - "$" (last): a deduplicated message
func parseMailbox(s Side, text string) (all copies) {
	for word := range strings.FieldsSeq(text) {
		if strings.Contains(word, ">") { // a counter, for parseStatus
			continue
		}
		m := message{side: s}
		_, _ = fmt.Sscan(strings.NewReplacer("/", " ", "=", " ").Replace(word), &m.Folder, &m.UID, &m.GUID)
		if guid, isDeduplicated := strings.CutSuffix(m.GUID, "$"); isDeduplicated {
			m.GUID, m.Flags = guid, mail.DuplicateKeyword
		}
		m.FolderGUID, m.isExpunged, m.isRemoved = m.Folder, m.Folder == "Expunged", m.Folder == "Removed"
		m.stamp = mail.Stamp{ID: mail.NewID(1e12, uint64(m.GUID[0]), 0), Activation: uint64(len(m.GUID)), Repeated: strings.HasSuffix(m.GUID, "*")}
		all = append(all, m)
	}
	return all
}

// evaluateCase describes a mailbox at the last sync and now, in parseMailbox's
// notation. In addition, "INBOX>5" sets a folder's UIDNext.
type evaluateCase struct {
	was             string // on both servers; defaults to synced
	active, passive string // if empty, the same as the was field
	edit            func(*checkpoint)
	want            string // "lost on active|lost on passive|only on passive"; "!" marks a rolled-back server
}

// synced is the default state at the last sync. Both servers had y in INBOX and
// x in Old, and moving x had left a tombstone in Expunged.
const synced = "INBOX/2=y Old/1=x Expunged/1=x"

func isSuspended(r *checkpoint)      { r.Phase = suspended }
func needsMerge(r *checkpoint)       { r.NeedsMerge = true }
func hasNoCheckpoint(r *checkpoint)  { *r = checkpoint{} }
func hasDeletedFolder(r *checkpoint) { r.FormerFolders = []folder{{GUID: "Gone", UIDNext: 2}} }

var evaluateCases = map[string]evaluateCase{
	"new mail":            {active: synced + " INBOX/3=z", want: "||"},
	"deleted":             {active: "Old/1=x Expunged/1=x Expunged/2=y", want: "||"},
	"moved":               {active: "Old/1=x Old/2=y Expunged/1=x", want: "||"},
	"expunged by doveadm": {active: "Old/1=x Expunged/1=x Removed/1=y", want: "||"},
	"an old copy expires": {active: "INBOX/2=y Old/1=x", want: "||"},

	"lost":                                {active: "Old/1=x Expunged/1=x", want: "y||"},
	"an old copy is no deletion":          {active: "INBOX/2=y Expunged/1=x", want: "x||"},
	"a raise is no deletion":              {active: fmt.Sprint("Old/1=x Expunged/1=x Expunged>", 5*uidBlock), want: "y||"},
	"an emptied Expunged excuses nothing": {active: "Old/1=x Expunged>3", want: "y||"},
	"nor does a missing one":              {active: "Old/1=x Expunged>0", want: "y||"},

	"recovered with an old UID":        {active: "INBOX/1=y Old/1=x Expunged/1=x", edit: isSuspended, want: "|y|"},
	"the same without a recovery":      {active: "INBOX/1=y Old/1=x Expunged/1=x", want: "y|y|"},
	"a second copy is no recovery":     {was: "INBOX/1=y INBOX/2=y", active: "INBOX/1=y", edit: isSuspended, want: "y||"},
	"rolled back to before a move":     {active: "INBOX/1=x INBOX/2=y Old>1 Expunged>1", edit: isSuspended, want: "!x|x|"},
	"a backup has got other mail":      {active: "INBOX/2=z Old/1=x Expunged/1=x", want: "y|z|"},
	"the active server has lost INBOX": {active: "INBOX>0 Old/1=x Expunged/1=x", want: "!y||"},

	"lost during a run":             {active: "Old/1=x Expunged/1=x", passive: "Old/1=x Expunged/1=x Removed/1=y", want: "y||"},
	"moved, and lost during a run":  {active: "INBOX/2=y Expunged/1=x", passive: "INBOX/2=y Expunged/1=x Removed/1=x", want: "x||"},
	"merged, and lost during a run": {active: "Old/1=x Expunged/1=x Removed/0=y", passive: "Old/1=x Expunged/1=x Removed/1=y", want: "y||"},
	"lost during a run while suspended": {
		was: "Old/1=x Expunged/1=z", active: "Old/1=x", passive: "Old/1=x Removed/1=z", edit: isSuspended, want: "z||"},
	"a removed copy is no recovery": {
		active: "Old/1=x Expunged/1=x Removed/0=y", passive: "Old/1=x Expunged/1=x Removed/1=y", edit: isSuspended, want: "y||"},
	"doveadm has expunged it on the passive server": {passive: "Old/1=x Expunged/1=x Removed/1=y", want: "||"},
	"removed before the last run":                   {passive: synced + " Removed/0=z", want: "||"},
	"removed before the first run":                  {passive: synced + " Removed/1=z", edit: hasNoCheckpoint, want: "||"},
	"the active server has removed it":              {active: synced + " INBOX>4 Removed/1=z", want: "||"},
	"a run has copied a move":                       {was: "INBOX/1=x", passive: "INBOX/1=x Removed/1=x", want: "||"},
	"passive has removed a duplicate":               {passive: synced + " Expunged/2=z Removed/1=z", want: "||"},
	"doveadm has expunged new mail before a failover": {
		passive: synced + " INBOX>4 Removed/1=z", want: "||",
		edit: func(r *checkpoint) { r.RemovedWhileActive = folder{GUID: "Removed", UIDNext: 2} }},
	"a backup has removed deleted mail": {was: "Expunged/1=z", passive: "Expunged/1=z Removed/1=z", want: "||"},
	"a backup, and doveadm expunge": {
		was: "INBOX/1=y Expunged/1=z", active: "Expunged/1=z Removed/1=y", passive: "INBOX/1=y Expunged/1=z Removed/1=z", want: "||"},
	"an old removed copy explains no counter": {
		active: "INBOX/2=y Expunged/1=x Removed/0=z", passive: "INBOX/2=y Expunged/1=x Removed/1=x", want: "x||"},
	"a duplicate explains no counter": {
		active: "INBOX/2=y INBOX>4 Expunged/1=x Expunged/2=z$ Removed/1=z$", passive: "INBOX/2=y Expunged/1=x Removed/1=x", want: "x||"},

	"passive has lost":                           {passive: "Old/1=x Expunged/1=x", want: "|y|"},
	"passive has lost an unrecorded copy":        {active: synced + " INBOX/3=z", passive: synced + " INBOX>4", want: "|z|"},
	"passive has own mail":                       {passive: synced + " INBOX/3=z", want: "||z"},
	"own mail was sent again":                    {active: synced + " INBOX/900=z*", passive: synced + " INBOX/3=z", want: "||"},
	"passive has moved a message":                {passive: "Old/1=x Old/2=y Expunged/1=x Removed/1=y", want: "||"},
	"passive is rolled back":                     {passive: "INBOX/1=x INBOX>2 Old>1 Expunged>1", want: "|!yx|"},
	"both are damaged":                           {active: "INBOX/2=y Expunged/1=x", passive: "INBOX/1=z INBOX>2 Old/1=x", want: "zx|!y|"},
	"both are rolled back":                       {was: "INBOX/1=x INBOX>4", active: "INBOX/1=x INBOX>2", passive: "INBOX/1=x INBOX/2=y INBOX>3", want: "!y|!|"},
	"a backup has a deleted folder":              {passive: synced + " Gone/1=v Gone/2=z", edit: hasDeletedFolder, want: "|!|z"},
	"a folder returns to the active one":         {active: synced + " Gone/1=v", edit: hasDeletedFolder, want: "||"},
	"own mail has a removed duplicate":           {active: synced + " Expunged/2=z*$", passive: synced + " INBOX/3=z", want: "||z"},
	"only Removed still has that duplicate":      {active: synced + " Removed/0=z*$", passive: synced + " INBOX/3=z", want: "||z"},
	"own mail has a duplicate on its own server": {passive: synced + " INBOX/3=z INBOX/4=z*", want: "||zz*"},
	"own mail has a later first delivery":        {active: synced + " INBOX/900=z+", passive: synced + " INBOX/3=z", want: "||z"},
	"both have a message after a gap":            {active: synced + " New/1=v New/2=z", passive: synced + " New/2=z", want: "|v|"},
	"two new folders were united":                {active: synced + " New/1=v", passive: synced + " New>3", want: "||"},
	"a new folder has the UIDs of a deleted one": {passive: synced + " New/1=v", edit: hasDeletedFolder, want: "||v"},
	"a removed copy beside a lost file":          {passive: "Old/1=x Expunged/1=x Removed/0=y", want: "|y|"},
	"a removed copy beside a kept one":           {active: "Old/1=x Expunged/1=x", passive: synced + " Removed/1=y", want: "y||"},
	"a removed copy of new mail":                 {active: synced + " New/1=z", passive: synced + " Removed/0=z Removed/1=z", want: "||"},

	"a merge has copied only the tombstone of a move": {
		active: synced + " Expunged/2=z", passive: synced + " Expunged/2=z New/1=z", edit: needsMerge, want: "||z"},
	"the user has deleted it after that merge": {
		active: synced + " Expunged/2=z Expunged/3=z", passive: synced + " Expunged/2=z New/1=z", edit: needsMerge, want: "||"},
	"doveadm has expunged it after a merge": {
		active: synced + " Removed/1=z", passive: synced + " New/1=z", edit: needsMerge, want: "||"},
	"a merge has removed a duplicate": {
		active: synced + " Expunged/2=z", passive: synced + " Expunged/2=z Removed/1=z", edit: needsMerge, want: "||"},
	"a merge has copied a deletion in part": {
		active: "Old/1=x Expunged/1=x Expunged/2=y", passive: synced + " Expunged/2=y", edit: needsMerge, want: "||"},
	"a push has copied a deletion in part": {
		active: synced + " Expunged/2=z", passive: synced + " Expunged/2=z New/1=z", want: "||"},
}

func TestEvaluateDistinguishesLossFromDeletion(t *testing.T) {
	for name, c := range evaluateCases {
		if got := c.evaluate(); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// evaluate returns the findings in the same notation as want.
func (c evaluateCase) evaluate() string {
	wasText := cmp.Or(c.was, synced)
	was := parseStatus(nil, wasText)
	removed := folder{GUID: "Removed", UIDNext: 1}
	r := checkpoint{Folders: statusBySide{was, was}, ExpungedStatus: [2]folder{was["Expunged"], was["Expunged"]}, RemovedStatus: [2]folder{removed, removed}}
	if c.edit != nil {
		c.edit(&r)
	}

	var now statusBySide
	var all copies
	for s, text := range map[Side]string{Local: cmp.Or(c.active, wasText), Peer: cmp.Or(c.passive, wasText)} {
		now[s], all = parseStatus(was, text), append(all, parseMailbox(s, text)...)
	}
	f := r.evaluate(now, all, Local, false)

	describe := func(isRolledBack bool, list copies) (text string) {
		if isRolledBack {
			text = "!"
		}
		for _, m := range list {
			text += m.GUID
		}
		return text
	}
	return describe(f.isRolledBack[Local], f.lost[Local]) + "|" + describe(f.isRolledBack[Peer], f.lost[Peer]) + "|" + describe(false, f.passiveOnly)
}

// parseStatus returns the counters for the mailbox described by text, given its
// previous status. A UIDNext of 0 removes a folder.
func parseStatus(was status, text string) status {
	now := status{}
	for name, f := range was {
		f.Messages = 0
		now[name] = f
	}

	for _, m := range parseMailbox(Local, text).without(func(m message) bool { return m.isRemoved }) {
		f := now[m.Folder]
		now[m.Folder] = folder{UIDNext: max(f.UIDNext, m.UID+1), Messages: f.Messages + 1}
	}
	for word := range strings.FieldsSeq(text) {
		if name, next, isCounter := strings.Cut(word, ">"); isCounter {
			now[name] = folder{UIDNext: parseNumber(next), Messages: now[name].Messages}
		}
	}

	maps.DeleteFunc(now, func(_ string, f folder) bool { return f.UIDNext == 0 })
	for name, f := range now {
		f.Name, f.GUID, f.IsExpunged = name, name, name == "Expunged"
		now[name] = f
	}
	return now
}

func TestCountersShowAServerThatWasRolledBack(t *testing.T) {
	inbox := func(guid string, next, modSeq number) status {
		return status{"INBOX": {Name: "INBOX", GUID: guid, UIDNext: next, HighestModSeq: modSeq}}
	}
	if !inbox("1", 5, 8).isBehind(inbox("1", 5, 9)) {
		t.Error("isBehind missed a rolled-back flag change")
	}
	if inbox("2", 1, 1).isBehind(inbox("1", 1, 1)) {
		t.Error("isBehind = true after Dovecot replaced an unused inbox")
	}
}

func TestOnlyUIDsShowThatExpungedWasRolledBack(t *testing.T) {
	expunged := func(next, modSeq number) status {
		return status{"Expunged": {Name: "Expunged", GUID: "1", IsExpunged: true, UIDNext: next, HighestModSeq: modSeq}}
	}
	was := expunged(5, 5<<32)

	if expunged(6, 3).isBehind(was) {
		t.Error("isBehind = true for the counters that Dovecot 2.4 reports after a deletion")
	}
	if !expunged(4, 3).isBehind(was) {
		t.Error("isBehind missed a rollback of Expunged")
	}
}

func TestConflictIsOneUIDForTwoMessages(t *testing.T) {
	onActive := parseMailbox(Local, "INBOX/1=x INBOX/2=y")
	if hasUIDConflict(append(parseMailbox(Peer, "INBOX/1=x"), onActive...)) {
		t.Error("new mail was reported as a UID conflict")
	}
	if !hasUIDConflict(append(parseMailbox(Peer, "INBOX/2=z"), onActive...)) {
		t.Error("y and z share a UID, but no conflict was reported")
	}
}

func TestRestoringPassiveServerDoesNotResurrectDeletedMail(t *testing.T) {
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 3, Messages: 1}}
	backup := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 2, Messages: 1}}
	all := append(parseMailbox(Local, "INBOX/2=y"), parseMailbox(Peer, "INBOX/1=x")...)
	r := checkpoint{Folders: statusBySide{was, was}}
	if f := r.evaluate(statusBySide{was, backup}, all, Local, false); f.isDamaged(Local) || !f.isDamaged(Peer) {
		t.Errorf("want only the passive server damaged, got %+v", f)
	}
}

func TestRestoringPassiveServerDoesNotResurrectDeletedFolder(t *testing.T) {
	backup, now := status{"Old": {GUID: "Old", UIDNext: 2, Messages: 1}}, status{"INBOX": {GUID: "INBOX", UIDNext: 1}}
	r := checkpoint{Folders: statusBySide{backup, backup}}
	r.recordDeletedFolders(statusBySide{now, now})
	r.Folders = statusBySide{now, now}
	f := r.evaluate(statusBySide{now, backup}, parseMailbox(Peer, "Old/1=x Old/2=z"), Local, false)
	if f.isDamaged(Local) || !f.isDamaged(Peer) {
		t.Errorf("want only the passive server damaged, got %+v", f)
	}
	if len(f.passiveOnly) != 1 || f.passiveOnly[0].GUID != "z" {
		t.Errorf("mail only on the passive server = %+v, want just z, which arrived later", f.passiveOnly)
	}
}

// The user may have moved the mail before deleting its folder.
func TestMailOfADeletedFolderIsRecoveredIfTheActiveServerIsDamaged(t *testing.T) {
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 2, Messages: 1}}
	r := checkpoint{Folders: statusBySide{was, was}, FormerFolders: []folder{{GUID: "Old", UIDNext: 2}}}
	if f := r.evaluate(statusBySide{}, parseMailbox(Peer, "Old/1=x"), Local, false); len(f.lost[Local]) != 1 {
		t.Errorf("lost on the empty active server = %+v, want x", f.lost[Local])
	}
}

// Otherwise, losing its mail later would be mistaken for a deletion.
func TestRestoredFolderIsNoLongerRecordedAsDeleted(t *testing.T) {
	r, returned := checkpoint{FormerFolders: []folder{{GUID: "Old", UIDNext: 2}}}, status{"Old": {GUID: "Old", UIDNext: 2}}
	if r.recordDeletedFolders(statusBySide{returned, returned}); len(r.FormerFolders) > 0 {
		t.Errorf("former folders: %+v", r.FormerFolders)
	}
}

func TestCheckpointKeepsOnlyTheLatestDeletedFolders(t *testing.T) {
	var r checkpoint
	for n := range maxDeletedFolders + 2 {
		now := statusBySide{{"Work": {GUID: fmt.Sprint(n), UIDNext: 1}}}
		r.recordDeletedFolders(now)
		r.Folders = now
	}
	if len(r.FormerFolders) != maxDeletedFolders || r.FormerFolders[0].GUID != "1" {
		t.Errorf("former folders: %+v", r.FormerFolders)
	}
}

func TestLossIsFoundIfTheRunThatCopiedTheMessageLeftNoCheckpoint(t *testing.T) {
	inbox := func(next number) status { return status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: next}} }
	r := checkpoint{Folders: statusBySide{inbox(1), inbox(1)}}
	for next, want := range map[number]bool{1: false, 2: true, uidBlock: false} {
		if got := r.evaluate(statusBySide{inbox(2), inbox(next)}, parseMailbox(Local, "INBOX/1=x"), Local, false).isDamaged(Peer); got != want {
			t.Errorf("passive server is missing UID 1 and has UIDNEXT %d: damaged = %t, want %t", next, got, want)
		}
	}
}

func TestLossIsFoundWithoutACheckpoint(t *testing.T) {
	all := append(parseMailbox(Local, "INBOX/1=x INBOX/2=y INBOX/3=z"), parseMailbox(Peer, "INBOX/2=y")...)
	if f := new(checkpoint).evaluate(statusBySide{}, all, Local, false); len(f.lost[Peer]) != 1 || f.lost[Peer][0].GUID != "x" {
		t.Errorf("lost on the passive server = %+v, want only x", f.lost[Peer])
	}
}

func parseNumber(text string) number {
	n, _ := strconv.Atoi(text) // the cases have only valid numbers
	return number(n)
}
