package fsm

import (
	"fmt"

	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/queue"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"

	"github.com/hashicorp/raft"
)

// applyLog applies one entry of the Raft log. Every change of the replicated state passes through here.
func applyLog(t *tables.Tx, l *raft.Log) command.Answer {
	switch l.Type {
	case raft.LogCommand:
		return applyCommand(t, l)
	case raft.LogConfiguration:
		before := t.Settings()
		applyConfiguration(t, raft.DecodeConfiguration(l.Data), l.Index, l.Data)
		recordEvents(t, before, nil)
		return command.Answer{}
	default: // Raft's own entries change nothing
		return command.Answer{}
	}
}

// applyCommand advances the time, calls the handler for the kind of the command, and records the events that
// the command has caused in the audit trail.
func applyCommand(t *tables.Tx, l *raft.Log) (a command.Answer) {
	kind, at, body, err := command.Header(l.Data)
	if err != nil {
		t.Fatal(fmt.Errorf("apply entry %d: %w", l.Index, err))
		return command.Refuse(451, "4.3.0", "unknown entry")
	}

	recordOutage(t, at)
	advanceTime(t, at)
	t.MessagesCreated, t.RecipientsRead = 0, 0 // these counters limit the work of one entry

	// Most events, such as a member going down, are differences between the settings before and after the command.
	// Comparing them for every command would be slow. So the settings are cached here, t drops the cache when a row of
	// the settings is written, and recordEvents compares only if the cache is gone.
	before := t.Settings()
	t.CachedSettings = before

	record, malformed := command.DecodeRecord(l.Data) // an administrator's note for the audit trail, or nil
	handle, isKnown := handlers[kind]
	switch {
	case malformed != nil:
		a = refuseMalformed(t, malformed)
	case isKnown:
		a = handle(t, body)
		saveRequests(t)
		if a.Refused == nil && affectsOutages(kind) {
			safetynet.TrackOutages(t)
		}
		if a.Refused != nil { // the change that the note describes was not made
			record = nil
		}
		recordEvents(t, before, record)
	case kind&command.KindSkippable != 0:
		// A newer version has marked this kind as one that older members may ignore.
	default:
		// Skipping any other unknown kind would make our state differ from that of the other members.
		t.Fatal(fmt.Errorf("apply entry %d: kind %d: %w: this member is running an older version than the cluster",
			l.Index, kind, command.ErrEntry))
	}

	if a.Refused != nil {
		t.Log.Trace("entry refused", "index", l.Index, "kind", kind, "reason", a.Refused.String())
	}
	return a
}

// affectsOutages reports whether a command can start or end the outage of a database.
func affectsOutages(kind command.Kind) bool {
	switch kind {
	case command.KindHealth, command.KindActivate, command.KindDatabase, command.KindQueue, command.KindRefound:
		return true
	}
	return false
}

// handlers has a function for each command.
var handlers = map[command.Kind]func(*tables.Tx, []byte) command.Answer{
	command.KindFound:         handler(createBoundary),
	command.KindTermStart:     handler(startTerm),
	command.KindTick:          handler(recordProgress),
	command.KindAccept:        handler(queue.Accept),
	command.KindWithdraw:      handler(queue.Withdraw),
	command.KindReport:        handler(queue.Report),
	command.KindDiscard:       handler(queue.Discard),
	command.KindExpire:        handler(safetynet.Expire),
	command.KindPurge:         handler(safetynet.Purge),
	command.KindMemberAdd:     handler(addMember),
	command.KindMemberDown:    handler(queue.MemberDown),
	command.KindMemberUp:      handler(queue.MemberUp),
	command.KindTakeover:      handler(queue.Takeover),
	command.KindProtect:       handler(queue.Protect),
	command.KindExpand:        handler(queue.Expand),
	command.KindConfigure:     handler(setParameters),
	command.KindDirectory:     handler(changeDirectory),
	command.KindNextHop:       handler(setNextHops),
	command.KindDatabase:      handler(failover.Database),
	command.KindToken:         handler(addToken),
	command.KindQueue:         handler(queue.Queue),
	command.KindMessage:       handler(queue.Message),
	command.KindMemberRemove:  handler(removeMember),
	command.KindDrain:         handler(queue.Drain),
	command.KindMemberCert:    handler(recordCertificate),
	command.KindMemberSet:     handler(updateMember),
	command.KindHandOver:      handler(queue.HandOver),
	command.KindActivate:      handler(failover.Activate),
	command.KindHealth:        handler(failover.Health),
	command.KindServer:        handler(failover.Server),
	command.KindRequestAdd:    handler(safetynet.RequestAdd),
	command.KindAdvance:       handler(safetynet.Advance),
	command.KindDelays:        handler(queue.Delays),
	command.KindRequestChange: handler(safetynet.RequestChange),
	command.KindRecover:       handler(recoverBoundary),
	command.KindRefound:       handler(restoreBoundary),
	command.KindContentLost:   handler(queue.ContentLost),
	command.KindCA:            handler(changeCA),
	command.KindPeer:          handler(changePeer),
	command.KindSalvage:       handler(queue.Salvage),
	command.KindReroute:       handler(queue.Reroute),
	command.KindRollback:      handler(recordRollback),
	command.KindRecipients:    handler(recordRecipients),
	command.KindUseFormat:     handler(setFormat),
	command.KindMailCounts:    handler(recordMailCounts),
	command.KindMark:          handler(func(*tables.Tx, command.Mark) command.Answer { return command.Answer{} }),
}

// handler returns a function that decodes the body of an entry and applies it with
// f. A body that does not decode is refused, which has the same result on all
// members. Stopping would stop all members, again at every restart.
func handler[T any](f func(*tables.Tx, T) command.Answer) func(*tables.Tx, []byte) command.Answer {
	return func(t *tables.Tx, body []byte) command.Answer {
		var c T
		if err := tables.Dec.Unmarshal(body, &c); err != nil {
			return refuseMalformed(t, err)
		}
		return f(t, c)
	}
}

func refuseMalformed(t *tables.Tx, err error) command.Answer {
	t.Log.Error("ignoring malformed log entry", "index", t.At.Index, "error", err)
	return command.Refuse(451, "4.3.0", "malformed entry")
}

// saveRequests updates the states of the resubmit requests that the entry has read or changed, and writes
// the changed ones. Doing this once, after the handler, spares each handler from checking whether it has
// completed a request. A resubmit request sends delivered mail again. A shadow request is a part of another request,
// its parent, and cannot end before the parent has scanned all that mail; see tables.Request.
func saveRequests(t *tables.Tx) {
	for _, id := range t.RequestIDs() {
		r := t.Edited[id]
		if r.Parent != 0 {
			r = t.EditRequest(r.Parent)
		}
		if r != nil { // the parent of a shadow request may have been removed before it
			safetynet.UpdateState(t, r)
		}
	}

	for _, id := range t.RequestIDs() {
		t.SaveRequest(t.Edited[id])
	}
	clear(t.Edited)
}
