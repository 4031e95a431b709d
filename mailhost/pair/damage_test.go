package pair

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// parseMailbox reads the messages of a server, such as "INBOX/1=x Expunged/4=y". A message with the letter of
// another one and a star is its twin from a later activation.
func parseMailbox(s side, text string) (all copies) {
	for word := range strings.FieldsSeq(text) {
		m := message{side: s}
		_, _ = fmt.Sscan(strings.NewReplacer("/", " ", "=", " ").Replace(word), &m.Folder, &m.UID, &m.GUID)
		m.FolderGUID, m.isExpunged, m.isRemoved = m.Folder, m.Folder == "Expunged", m.Folder == "Removed"
		m.stamp = mail.Stamp{ID: mail.NewID(1e12, uint64(m.GUID[0]), 0), Activation: uint64(len(m.GUID)), Repeated: len(m.GUID) > 1}
		all = append(all, m)
	}
	return all
}

func TestJudgeTellsLossFromDeletion(t *testing.T) {
	// At the last run, both servers had y in INBOX, and x in Old. The move of x had left a copy in Expunged.
	const synced = "INBOX/2=y Old/1=x Expunged/1=x"
	expunged := folder{Name: "Expunged", GUID: "Expunged", UIDNext: 2, Messages: 1, IsExpunged: true}
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 3}, "Old": {GUID: "Old", UIDNext: 2}, "Expunged": expunged}
	for name, c := range map[string]struct {
		active, passive string
		deletedNext     number // UIDNext of the active server's Expunged, if it has changed
		isStopped       bool
		want            string // lost on the active server, lost on the passive one, own mail
	}{
		"new mail":                      {active: synced + " INBOX/3=z", want: "||"},
		"deleted":                       {active: "Old/1=x Expunged/1=x Expunged/2=y", deletedNext: 3, want: "||"},
		"moved":                         {active: "Old/1=x Old/2=y Expunged/1=x", want: "||"},
		"expunged by doveadm":           {active: "Old/1=x Expunged/1=x Removed/1=y", want: "||"},
		"deleted and emptied":           {active: "Old/1=x", deletedNext: 3, want: "||"},
		"emptied while stopped":         {active: "Old/1=x", deletedNext: 3, isStopped: true, want: "y||"},
		"recovered with an old UID":     {active: "INBOX/1=y Old/1=x", isStopped: true, want: "|y|"},
		"set back to before a move":     {active: "INBOX/1=x INBOX/2=y", isStopped: true, want: "x|x|"},
		"a raise is no deletion":        {active: "Old/1=x Expunged/1=x", deletedNext: 5 * uidBlock, want: "y||"},
		"an old copy is no deletion":    {active: "INBOX/2=y Expunged/1=x", want: "x||"},
		"backup got other mail":         {active: "INBOX/2=z Old/1=x Expunged/1=x", want: "y|z|"},
		"lost during a run":             {active: "Old/1=x Expunged/1=x", passive: "Old/1=x Expunged/1=x Removed/1=y", want: "y||"},
		"moved, and lost during a run":  {active: "INBOX/2=y Expunged/1=x", passive: "INBOX/2=y Expunged/1=x Removed/1=x", want: "x||"},
		"merged, and lost during a run": {active: "Old/1=x Expunged/1=x Removed/0=y", passive: "Old/1=x Expunged/1=x Removed/1=y", want: "y||"},
		"passive has put a twin away":   {passive: synced + " Expunged/2=z Removed/1=z", want: "||"},
		"expired on the passive server": {active: "Expunged/1=z INBOX/2=y", passive: "INBOX/2=y Removed/1=z", want: "||"},
		"expired during a run":          {active: "INBOX/2=y", passive: "INBOX/2=y Removed/1=x", want: "||"},
		"passive has lost":              {passive: "Old/1=x Expunged/1=x", want: "|y|"},
		"passive has own mail":          {passive: synced + " INBOX/3=z", want: "||z"},
		"own mail was sent again":       {active: synced + " INBOX/900=z*", passive: synced + " INBOX/3=z", want: "||"},
		"passive has moved a message":   {passive: "Old/1=x Old/2=y Expunged/1=x Removed/1=y", want: "||"},
	} {
		r := record{Folders: folders{was, was}, Deleted: [2]folder{expunged, expunged}, IsStopped: c.isStopped}
		r.Removed[local] = folder{GUID: "Removed", UIDNext: 1}
		now := expunged
		now.UIDNext = max(now.UIDNext, c.deletedNext)
		all := append(parseMailbox(local, cmp.Or(c.active, synced)), parseMailbox(peer, cmp.Or(c.passive, synced))...)
		f := r.judge(folders{{"Expunged": now}, was}, all, local)
		var got []string
		for _, list := range []copies{f.lost[local], f.lost[peer], f.own} {
			guids := ""
			for _, m := range list {
				guids += m.GUID
			}
			got = append(got, guids)
		}
		if got := strings.Join(got, "|"); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// The user has deleted the new message n and emptied Expunged, the service has put the twin z away, and the file of y is lost.
func TestTwinThatWasPutAwayExcusesNoLoss(t *testing.T) {
	expunged := folder{Name: "Expunged", GUID: "Expunged", UIDNext: 1, IsExpunged: true}
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 2, Messages: 1}, "Expunged": expunged}
	r := record{Folders: folders{was, was}, Deleted: [2]folder{expunged, expunged}}
	expunged.UIDNext, expunged.Messages = 3, 1
	now := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 4}, "Expunged": expunged}
	all := parseMailbox(local, "Expunged/2=z Removed/1=z")
	all[0].Flags, all[1].Flags = mail.TwinKeyword, mail.TwinKeyword
	if f := r.judge(folders{now, was}, append(all, parseMailbox(peer, "INBOX/1=y")...), local); len(f.lost[local]) != 1 {
		t.Errorf("the active server has lost %+v, want y", f.lost[local])
	}
}

// A failed run has removed y from the passive server, because the active one lost its file meanwhile.
func TestEmptyingExpungedExcusesNoLossDuringARun(t *testing.T) {
	inbox := func(messages number) folder {
		return folder{Name: "INBOX", GUID: "INBOX", UIDNext: 3, Messages: messages}
	}
	expunged := func(messages number) folder {
		return folder{Name: "Expunged", GUID: "Expunged", UIDNext: 2, Messages: messages, IsExpunged: true}
	}
	for name, c := range map[string]struct {
		was             status
		messages        number // in the active INBOX
		active, passive string
	}{
		"the copy that a move of x had left has expired": {
			was: status{"INBOX": inbox(2), "Expunged": expunged(1)}, messages: 1, active: "INBOX/1=x", passive: "INBOX/1=x Removed/1=x Removed/2=y"},
		"x was the first deletion, and was emptied": {was: status{"INBOX": inbox(2)}, passive: "INBOX/1=x Removed/1=y"},
	} {
		r := record{Folders: folders{c.was, c.was}, Deleted: [2]folder{c.was["Expunged"], c.was["Expunged"]}}
		now := status{"INBOX": inbox(c.messages), "Expunged": expunged(0)}
		f := r.judge(folders{now, c.was}, append(parseMailbox(local, c.active), parseMailbox(peer, c.passive)...), local)
		if lost := f.lost[local]; len(lost) != 1 || lost[0].GUID != "y" {
			t.Errorf("%s: the active server has lost %+v, want y", name, lost)
		}
	}
}

func TestBackupOfThePassiveServerBringsNoDeletedMailBack(t *testing.T) {
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 3, Messages: 1}}
	backup := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 2, Messages: 1}}
	all := append(parseMailbox(local, "INBOX/2=y"), parseMailbox(peer, "INBOX/1=x")...)
	r := record{Folders: folders{was, was}}
	if f := r.judge(folders{was, backup}, all, local); f.isDamaged(local) || !f.isDamaged(peer) {
		t.Errorf("want only the passive server damaged, got %+v", f)
	}
}

func TestBackupOfThePassiveServerBringsNoDeletedFolderBack(t *testing.T) {
	backup, now := status{"Old": {GUID: "Old", UIDNext: 2, Messages: 1}}, status{"INBOX": {GUID: "INBOX", UIDNext: 1}}
	r := record{Folders: folders{backup, backup}}
	r.rememberFormer(folders{now, now})
	r.Folders = folders{now, now}
	f := r.judge(folders{now, backup}, parseMailbox(peer, "Old/1=x Old/2=z"), local)
	if f.isDamaged(local) || !f.isDamaged(peer) {
		t.Errorf("want only the passive server damaged, got %+v", f)
	}
	if len(f.own) != 1 || f.own[0].GUID != "z" {
		t.Errorf("the passive server's own mail is %+v, want only z, which came later", f.own)
	}
}

// The user may have moved the mail before deleting its folder.
func TestMailOfADeletedFolderIsRecoveredIfTheActiveServerIsDamaged(t *testing.T) {
	was := status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: 2, Messages: 1}}
	r := record{Folders: folders{was, was}, Former: []folder{{GUID: "Old", UIDNext: 2}}}
	if f := r.judge(folders{}, parseMailbox(peer, "Old/1=x"), local); len(f.lost[local]) != 1 {
		t.Errorf("the empty active server has lost %+v, want x", f.lost[local])
	}
}

// Otherwise a later loss of its mail would count as a deletion.
func TestFolderThatHasReturnedIsNoLongerFormer(t *testing.T) {
	r, returned := record{Former: []folder{{GUID: "Old", UIDNext: 2}}}, status{"Old": {GUID: "Old", UIDNext: 2}}
	if r.rememberFormer(folders{returned, returned}); len(r.Former) > 0 {
		t.Errorf("former folders: %+v", r.Former)
	}
}

func TestRecordKeepsOnlyTheLatestFormerFolders(t *testing.T) {
	var r record
	for n := range formerMax + 2 {
		now := folders{{"Work": {GUID: fmt.Sprint(n), UIDNext: 1}}}
		r.rememberFormer(now)
		r.Folders = now
	}
	if len(r.Former) != formerMax || r.Former[0].GUID != "1" {
		t.Errorf("former folders: %+v", r.Former)
	}
}

func TestLossIsFoundIfTheRunThatCopiedTheMessageLeftNoRecord(t *testing.T) {
	inbox := func(next number) status { return status{"INBOX": {Name: "INBOX", GUID: "INBOX", UIDNext: next}} }
	r := record{Folders: folders{inbox(1), inbox(1)}}
	for next, want := range map[number]bool{1: false, 2: true, uidBlock: false} {
		if got := r.judge(folders{inbox(2), inbox(next)}, parseMailbox(local, "INBOX/1=x"), local).isDamaged(peer); got != want {
			t.Errorf("the passive server lacks UID 1, and has UIDNEXT %d: damaged is %t, want %t", next, got, want)
		}
	}
}

func TestLossIsFoundWithoutARecord(t *testing.T) {
	all := append(parseMailbox(local, "INBOX/1=x INBOX/2=y INBOX/3=z"), parseMailbox(peer, "INBOX/2=y")...)
	if f := new(record).judge(folders{}, all, local); len(f.lost[peer]) != 1 || f.lost[peer][0].GUID != "x" {
		t.Errorf("the passive server has lost %+v, want only x", f.lost[peer])
	}
}
