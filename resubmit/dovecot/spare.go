package dovecot

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"mailraft/internal/mail"
)

// "doveadm sync" keeps two Dovecot servers equal: what has vanished on one server, it deletes on the other. It cannot
// tell a deletion from a file that a damaged disk has lost, so it could destroy the last copy of a message. This file
// first saves a spare copy of such messages in the folder for deleted mail, mail.ExpungedFolder.
//
// A message has the same GUID on both servers (the sides). Its UID is its number within a folder, and a folder
// gives out UIDs in ascending order; UIDNext is the next one. So a message that only one server has is new if the other
// server has not reached its UID yet. Otherwise it may have vanished there, and is endangered.

// prepareSync keeps the next synchronization from losing or doubling mail. recent are the recent messages of both
// servers. All messages are listed only if a folder has lost one, because that is costly.
func (a *account) prepareSync(ctx context.Context, f folders, recent []message) error {
	if f.hasOnlyGrown(a.settled) { // nothing has vanished since the last successful synchronization
		return a.putDoubleMovesAway(ctx, recent)
	}
	all, err := a.fetchMessages(ctx, f, "mailbox mailbox-guid uid guid flags", "all")
	if err != nil {
		return err
	}
	if err := a.keepSpares(ctx, f, findEndangered(f, all, recent)); err != nil {
		return err
	}
	return a.putDoubleMovesAway(ctx, all)
}

// keepSpares copies to mail.ExpungedFolder the messages whose last copy the next synchronization may delete.
// A user's deletion leaves a copy in that folder by itself, so it needs no spare.
func (a *account) keepSpares(ctx context.Context, f folders, endangered []message) error {
	for batch := range slices.Chunk(endangered, uidsMax) {
		a.pair.Logger.Info("keeping spare copies of messages that only one server has", "mailbox", a.user, "messages", len(batch))
		for _, q := range buildQueries(batch) {
			if err := a.copyToExpunged(ctx, f, q); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyToExpunged makes spare copies. They get mail.TwinKeyword, which marks mail that we have put into that folder,
// so that they do not look like mail that the user has deleted.
func (a *account) copyToExpunged(ctx context.Context, f folders, q query) error {
	if err := a.transfer(ctx, "copy", q, a.pair.expunged); err != nil {
		return err
	}
	firstUID := cmp.Or(f[q.side][a.pair.expunged].UIDNext, "1")
	_, err := a.run(ctx, q.side, "flags add", "--", mail.TwinKeyword, "mailbox", a.pair.expunged, "uid", fmt.Sprintf("%s:*", firstUID))
	return err
}

// hasOnlyGrown reports whether no folder has lost a message since an earlier status. Each message takes a UID,
// so the difference between UIDNext and the number of messages changes with each removal. Without an earlier
// status, it returns false.
func (f folders) hasOnlyGrown(earlier folders) bool {
	countRemoved := func(x folder) int64 { return toInt(x.UIDNext) - toInt(x.Messages) }
	for s := range earlier {
		for name, was := range earlier[s] {
			if now := f[s][name]; now.GUID != was.GUID || countRemoved(now) != countRemoved(was) {
				return false
			}
		}
	}
	return len(earlier[local]) > 0
}

// findEndangered returns the messages that only one server has, and that the other one may have had before.
func findEndangered(f folders, all, recent []message) (endangered []message) {
	type place struct {
		side side
		guid string
	}
	isSafe := map[place]bool{} // by the GUID of a message: the other server has it too, or it has a spare
	isRecent := map[string]bool{}
	for _, m := range all {
		isSafe[place{side: m.side.other(), guid: m.GUID}] = true
		if m.isExpunged {
			isSafe[place{side: m.side, guid: m.GUID}] = true
		}
	}
	for _, m := range recent {
		isRecent[m.GUID] = true
	}
	nextUID := map[place]int64{} // by the GUID of a folder
	for s := range f {
		for _, folder := range f[s] {
			nextUID[place{side: side(s), guid: folder.GUID}] = toInt(folder.UIDNext)
		}
	}
	wereSynchronized := f[local]["INBOX"].GUID == f[peer]["INBOX"].GUID // a synchronization makes these equal
	for _, m := range all {
		next, hasFolder := nextUID[place{side: m.side.other(), guid: m.FolderGUID}]
		mayHaveVanished := toInt(m.UID) < next // the other server has used this UID
		// If the user has deleted the folder there, only mail that had not arrived yet lacks a copy.
		folderMayBeDeleted := !hasFolder && wereSynchronized && isRecent[m.GUID]
		if !isSafe[place{side: m.side, guid: m.GUID}] && (mayHaveVanished || folderMayBeDeleted) {
			endangered = append(endangered, m)
		}
	}
	return endangered
}

func (s side) other() side { return local + peer - s }

// toInt returns 0 for a number that doveadm has not printed.
func toInt(n json.Number) int64 {
	i, _ := n.Int64()
	return i
}
