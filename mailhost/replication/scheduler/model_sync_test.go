package scheduler

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// This file models "doveadm sync", including the behavior that makes the real
// one dangerous. It treats a lost file as a deletion, never fills gaps in the
// UIDs, and assigns new UIDs to messages that the servers disagree about.

// syncState maps each folder's GUID to the last UID that both servers have in common.
type syncState map[string]number

// synchronize runs "doveadm sync" from this server to the other one.
func (s *modelServer) synchronize(args []string) ([]byte, error) {
	findOption := func(name string) string {
		if i := slices.Index(args, name); i >= 0 {
			return args[i+1]
		}
		return ""
	}
	isOneWay, only := slices.Contains(args, "-1"), findOption("-m")
	known, reached := syncState{}, syncState{}
	_ = json.Unmarshal([]byte(findOption("-s")), &known) // without a state, all messages are compared

	names := slices.Concat(s.listOwn(), s.other.listOwn())
	slices.Sort(names)
	isComplete := true
	for _, name := range slices.Compact(names) {
		if only != "" && name != only {
			continue
		}
		s.beforeFolder(name)
		if s.foldersLeft == 0 {
			return nil, doveadmFailure("doveadm was killed")
		}
		s.foldersLeft = max(s.foldersLeft-1, notLimited)

		s.other.importFolder(name)
		if !isOneWay {
			s.importFolder(name)
		}
		ours, theirs := s.home.folders[name], s.other.home.folders[name]
		if ours == nil || theirs == nil {
			continue
		}
		if ours.guid != theirs.guid { // Dovecot 2.3.19 can't merge two folders with the same name
			isComplete = false
			continue
		}

		before := theirs.clone()
		s.other.importMessages(name, ours.clone(), known)
		if !isOneWay {
			s.importMessages(name, before, known)
		}
		reached[ours.guid] = theirs.next - 1
	}

	if !isComplete {
		return nil, &doveadm.Outcome{Failure: "some folders are left over", ExitCode: doveadm.ExitIncomplete}
	}
	return json.Marshal(reached)
}

// importFolder creates or deletes a folder to match the other server.
func (s *modelServer) importFolder(name string) {
	ours, theirs := s.home.folders[name], s.other.home.folders[name]
	switch {
	case theirs == nil:
		if ours != nil && s.other.home.deleted[ours.guid] {
			s.removeFolder(name, dovecot.RemovedFolder)
		}
	case s.home.deleted[theirs.guid]: // a deleted folder does not come back
	case ours == nil || ours.next == 1 && ours.guid != theirs.guid: // a folder that was never used is replaced
		f := s.openFolder(name)
		f.guid, f.validity = theirs.guid, theirs.validity
	}
}

// importMessages applies the other server's changes to a folder.
func (s *modelServer) importMessages(name string, theirs *modelFolder, known syncState) {
	ours := s.home.folders[name]
	isFuller := cmp.Or(cmp.Compare(len(theirs.messages), len(ours.messages)), cmp.Compare(theirs.validity, ours.validity)) > 0
	if isFuller {
		ours.validity = theirs.validity
	}

	lastCommon, isKnown := known[ours.guid]
	if !isKnown {
		lastCommon = findLastCommon(ours, theirs)
	}
	wanted := chooseUIDs(ours, theirs, lastCommon)

	// Up to the last common UID, a message that only one server has counts as deleted.
	for _, m := range slices.Clone(ours.messages) {
		i, isOnBoth := theirs.find(m.uid)
		isOnBoth = isOnBoth && theirs.messages[i].guid == m.guid
		keepsUID := slices.ContainsFunc(wanted, func(w modelMessage) bool { return w.uid == m.uid && w.guid == m.guid })
		switch {
		case isOnBoth:
			ours.mergeFlags(theirs.messages[i])
		case !keepsUID:
			s.expunge(name, m.uid, dovecot.RemovedFolder)
		}
	}

	for _, m := range wanted {
		if m.uid >= ours.next {
			ours.next = m.uid
			s.store(name, m)
		}
	}
	ours.next, ours.modSeq = max(ours.next, theirs.next), max(ours.modSeq, theirs.modSeq)
}

// findLastCommon returns the last UID before the folders diverge, taking their
// expunge logs into account.
func findLastCommon(ours, theirs *modelFolder) (last number) {
	guids := maps.Clone(theirs.expunges)
	for _, m := range theirs.messages {
		guids[m.uid] = m.guid
	}

	for _, uid := range slices.Sorted(maps.Keys(guids)) {
		_, isExpunge := theirs.expunges[uid]
		i, exists := ours.find(uid)
		hasNoMore := i == len(ours.messages)
		ourGUID := ours.expunges[uid]
		if exists {
			ourGUID = ours.messages[i].guid
		}

		switch {
		case guids[uid] == "" || isExpunge && hasNoMore:
		case ourGUID == guids[uid]:
			last = uid
		case exists, hasNoMore, ourGUID != "" && !isExpunge:
			return last
		}
	}
	return last
}

// chooseUIDs returns the messages after the last common UID, sorted by their
// final UIDs. A message keeps its UID only if the other server uses it for the
// same message or hasn't assigned it yet.
func chooseUIDs(ours, theirs *modelFolder, lastCommon number) (wanted []modelMessage) {
	var homeless []modelMessage
	for _, pair := range [][2]*modelFolder{{ours, theirs}, {theirs, ours}} {
		for _, m := range pair[0].messages {
			i, exists := pair[1].find(m.uid)
			switch {
			case m.uid <= lastCommon || exists && pair[1].messages[i].guid == m.guid:
			case m.uid >= pair[1].next:
				wanted = append(wanted, m)
			default:
				homeless = append(homeless, m)
			}
		}
	}

	slices.SortFunc(homeless, func(a, b modelMessage) int { return cmp.Or(cmp.Compare(a.uid, b.uid), cmp.Compare(a.guid, b.guid)) })
	next := max(ours.next, theirs.next)
	for _, m := range homeless {
		hasUID := slices.ContainsFunc(wanted, func(w modelMessage) bool { return w.guid == m.guid })
		if !hasUID {
			m.uid, next = next, next+1
			wanted = append(wanted, m)
		}
	}

	slices.SortFunc(wanted, func(a, b modelMessage) int { return cmp.Compare(a.uid, b.uid) })
	return wanted
}

// mergeFlags applies any newer flag changes from the other server's copy of a message.
func (f *modelFolder) mergeFlags(theirs modelMessage) {
	i, _ := f.find(theirs.uid)
	merged := map[string]flagChange{}
	maps.Copy(merged, f.messages[i].flags)
	for flag, change := range theirs.flags {
		if change.serial > merged[flag].serial {
			merged[flag] = change
		}
	}

	if !maps.Equal(merged, f.messages[i].flags) {
		f.messages[i].flags = merged
		f.modSeq++
	}
}
