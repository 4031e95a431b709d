package pair

import "slices"

// "doveadm sync" cannot tell a lost message file from a deletion, and repeats both on the other server. The rules of this file
// tell them apart. Each deletion or move leaves a new copy of the message: in Expunged, in RemovedFolder or in the target.
// So a server has lost a message if both had it at the last run, and it is gone without a new copy.
//
// A run is one "doveadm sync", and the record has the state of the mailbox at the last verified one. evidence.go gathers the
// facts that the rules use, and doc.go defines the other words.

// findings is the result of comparing a mailbox with its record.
type findings struct {
	lost      [2]copies // by the server that has lost them: the copies that the other server still has
	isSetBack [2]bool   // by server: a counter has fallen, so a backup was restored, or an index was lost
	own       copies    // new mail of the passive server that the active one has never had

	slipped copies // a run has removed them from the passive server, and nothing shows why
}

func (f findings) isDamaged(s side) bool { return len(f.lost[s]) > 0 || f.isSetBack[s] }

// judge compares all messages of both servers with the record. now must have been read after the messages, so that
// its counters include all that the listing shows.
func (r *record) judge(now folders, all copies, active side) findings {
	return r.gatherEvidence(now, all, active).apply(messageRules, serverRules)
}

// messageRules judge each copy on either server. The first rule that applies decides. If none does, the copy is new mail
// of the active server.
var messageRules = []messageRule{
	{name: "both servers have it", applies: (*evidence).isOnBoth},
	{name: "the other server has moved or deleted it", applies: (*evidence).hasNewCopyOnOther},
	{name: "it is deleted", applies: (*evidence).isDeleted},
	{name: "a recovery has copied it", applies: (*evidence).isRecovered},
	{name: "a run has removed it without a cause", applies: (*evidence).hasSlipped, record: (*findings).addSlipped},
	{name: "doveadm has removed it", applies: (*evidence).isRemoved},
	{name: "a backup has brought its folder back", applies: (*evidence).isInFormerFolder, record: (*findings).addRestored},
	{name: "the other server had it at the last run", applies: (*evidence).wasOnBoth, record: (*findings).addLost},
	{name: "an unrecorded run has copied it", applies: (*evidence).wasCopiedSince, record: (*findings).addLost},
	{name: "the user has moved it on the passive server", applies: (*evidence).isShownOnActive},
	{name: "it was sent again to the active server", applies: (*evidence).hasTwinOnActive},
	{name: "only the passive server has got it", applies: (*evidence).isOnPassive, record: (*findings).addOwn},
}

// serverRules all apply afterwards, in this order. They look at the counters.
var serverRules = []serverRule{
	{name: "counters never fall", apply: (*evidence).noteFallenCounters},
	{name: "mail that has slipped is lost", apply: (*evidence).countSlippedAsLost},
	{name: "a backup has mail that was deleted since", apply: (*evidence).excuseRestored},
}

type messageRule struct {
	name    string
	applies func(*evidence, message) bool
	record  func(*findings, message) // nil: the copy shows no damage
}

type serverRule struct {
	name  string
	apply func(*evidence, *findings)
}

func (e *evidence) apply(forMessages []messageRule, forServers []serverRule) (f findings) {
	for _, m := range e.all {
		i := slices.IndexFunc(forMessages, func(rule messageRule) bool { return rule.applies(e, m) })
		if i >= 0 && forMessages[i].record != nil {
			forMessages[i].record(&f, m)
		}
	}

	for _, rule := range forServers {
		rule.apply(e, &f)
	}
	return f
}

func (e *evidence) isDeleted(m message) bool       { return m.isExpunged }
func (e *evidence) isRemoved(m message) bool       { return m.isRemoved }
func (e *evidence) wasOnBoth(m message) bool       { return e.isOld(m) }
func (e *evidence) wasCopiedSince(m message) bool  { return e.isGap(m) }
func (e *evidence) isOnPassive(m message) bool     { return m.side == e.passive }
func (e *evidence) isShownOnActive(m message) bool { return e.isShown[e.active][m.GUID] }

// hasNewCopyOnOther reports whether a copy of the message has come into any folder of the other server since the last run.
func (e *evidence) hasNewCopyOnOther(m message) bool {
	// Suppose that the user has moved the message on the passive server, and an unfinished merge has copied the trace of that move
	// in Expunged, but not the message. That trace must not pass for a deletion on the active server. A real deletion would show in
	// isJustDeleted, because it leaves a further copy in Expunged that only one server has.
	isNewInFolder := m.isInFolder() && !e.isOld(m)
	awaitsMerge := e.NeedsMerge && m.side == e.passive && isNewInFolder
	isTraceCopied := e.isExpungedOnBoth[m.GUID] && !e.isJustDeleted[m.GUID]
	if awaitsMerge && isTraceCopied {
		return false
	}

	return e.hasNewCopy[m.side.other()][m.GUID]
}

// hasTwinOnActive reports whether the active server has got a later delivery of the message.
func (e *evidence) hasTwinOnActive(m message) bool {
	return e.repeatedIn[m.stamp.ID] > m.stamp.Activation
}

// isRecovered reports whether a recovery has copied a message of the passive server into the same folder of the active one.
// That copy can pass for an old one, because a server that was set back gives out old UIDs.
func (e *evidence) isRecovered(m message) bool {
	isShownOnPassive := m.side == e.passive && m.isInFolder()
	isCopied := isShownOnPassive && e.onlyOnActive[m.filing()]
	return e.IsStopped && isCopied
}

// hasSlipped reports whether a run has removed the last copy of a message from the passive server. That happens if the active
// server loses the file while doveadm runs.
func (e *evidence) hasSlipped(m message) bool {
	isRemovedOnPassive := m.side == e.passive && m.isRemoved
	isShown := e.isShown[local][m.GUID] || e.isShown[peer][m.GUID]

	switch {
	case !isRemovedOnPassive || e.isOld(m):
		// No run since the record has made this copy.
		return false
	case m.isBefore(e.RemovedWhileActive):
		// The site has removed the message with "doveadm expunge" while this server was active.
		return false
	case isShown || e.isJustDeleted[m.GUID]:
		// The run has only repeated a move or a deletion of the user.
		return false
	case e.hasTraceOnActive[m.GUID] && e.isAccountedFor:
		// The user has deleted the message earlier: the active server has a deleted copy of it, and its counters show no loss.
		// "doveadm backup" also leaves copies in RemovedFolder, of mail that was deleted since its last run.
		return false
	}
	return true
}

// isInFormerFolder reports whether the passive server has a message again whose folder the user has deleted.
func (e *evidence) isInFormerFolder(m message) bool {
	return m.side == e.passive && slices.ContainsFunc(e.Former, m.isBefore)
}

func (f *findings) addSlipped(m message) { f.slipped = append(f.slipped, m) }
func (f *findings) addOwn(m message)     { f.own = append(f.own, m) }
func (f *findings) addLost(m message)    { f.lost[m.side.other()] = append(f.lost[m.side.other()], m) }

// addRestored counts the message as lost too, because the user may have moved it before deleting its folder. excuseRestored
// takes that back unless the other server is damaged.
func (f *findings) addRestored(m message) {
	f.isSetBack[m.side] = true
	f.addLost(m)
}

func (e *evidence) noteFallenCounters(f *findings) {
	for _, s := range bothSides {
		f.isSetBack[s] = f.isSetBack[s] || e.now[s].isBehind(e.Folders[s])
	}
}

// countSlippedAsLost blames the active server for mail that has slipped.
func (e *evidence) countSlippedAsLost(f *findings) {
	if e.Folders[e.active] == nil {
		return // without a record, all mail that doveadm has ever removed looks new
	}

	// RemovedFolder does not record where a message was. But if only one passive folder has lost messages, it came from there.
	origin := e.findOnlyShrunk()
	for _, m := range f.slipped {
		m.origin = origin
		f.lost[e.active] = append(f.lost[e.active], m)
	}
}

// excuseRestored clears a sound active server of the blame for mail that only a restored passive one has. A backup brings back
// mail that the user has deleted since, which looks like a loss of the active server. But a real loss would show in the counters
// of that server: one would have fallen, or a message would have left without a copy.
func (e *evidence) excuseRestored(f *findings) {
	isActiveSound := !f.isSetBack[e.active] && e.isAccountedFor
	if f.isSetBack[e.passive] && isActiveSound {
		f.lost[e.active] = nil
	}
}

// hasConflict reports whether a UID of a folder names different messages on the two servers.
func hasConflict(all copies) bool {
	guids := map[place]string{}
	for _, m := range all {
		if known, exists := guids[m.slot()]; exists && known != m.GUID {
			return true
		}
		guids[m.slot()] = m.GUID
	}
	return false
}
