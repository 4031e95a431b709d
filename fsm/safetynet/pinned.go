package safetynet

import (
	"encoding/binary"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Delivered mail expires after its hold time, but not while an open resubmit request still has to send it
// again. Creating a request marks no messages, because there may be very many. Instead, when Expire finds
// a message whose hold time is over, it pins the message if an open request needs it. A pinned message has
// one key in TabPinned, instead of those in TabExpiry. When the request has nothing more to send, the
// message is unpinned and expires.

// pinningRequests returns the requests that messages may be kept for.
func pinningRequests(t *tables.Tx) (rs []*tables.RequestEdit) {
	for _, r := range t.EditOpenRequests() {
		if r.Parent == 0 && Pins(r.Request) {
			rs = append(rs, r)
		}
	}
	return rs
}

// findPinning returns the number of the first of the requests that needs a message,
// or zero if none does.
func findPinning(t *tables.Tx, m *tables.Message, rs []*tables.RequestEdit) uint64 {
	for _, r := range rs {
		if needsMessage(t, r, m) {
			return r.ID
		}
	}
	return 0
}

// needsMessage reports whether the request may still send a message, or has created
// it. Messages that it has created show to whom it has sent mail already.
func needsMessage(t *tables.Tx, r *tables.RequestEdit, m *tables.Message) bool {
	if m.Request == r.ID || m.Request != 0 && slices.Contains(r.Children, m.Request) {
		return true
	}
	for i := range m.Recipients {
		if matches(r.Request, m, i) && (isAhead(r.Request, m, i) || isWaiting(t, r.Request, m, i)) {
			return true
		}
	}
	return false
}

// Pins reports whether the request may still have something to send, so that mail
// must be kept for it.
func Pins(r *tables.Request) bool { return r.Open() && (!r.Scanned || len(r.Waiting) > 0) }

// unpinMessages lets up to limit messages expire that no open request needs any
// more. It returns true if there may be more.
func unpinMessages(t *tables.Tx, limit int) bool {
	var ids []mail.ID
	for _, id := range releasablePins(t.Tables) {
		keys, _ := t.NextKeys(tables.Tab(tables.TabPinned).U64(id), nil, limit-len(ids))
		for _, k := range keys {
			ids = append(ids, tables.LastID(k))
		}
		if len(ids) >= limit {
			break
		}
	}
	for _, id := range ids {
		if e := t.Open(id); e != nil {
			e.KeptForRequest = 0
			t.Save(e)
		}
	}
	return len(ids) >= limit
}

// releasablePins returns the requests that still pin messages although they have nothing more to send. It
// reads only the first key of each request.
func releasablePins(t tables.Tables) (ids []uint64) {
	low := tables.Tab(tables.TabPinned)
	for {
		var id uint64
		found := false
		for k := range t.Scan(low, tables.Tab(tables.TabPinned).End()) {
			id, found = binary.BigEndian.Uint64(k[2:]), true
			break
		}
		if !found {
			return ids
		}
		if r, ok := t.Request(id); !ok || !Pins(&r) {
			ids = append(ids, id)
		}
		low = tables.Tab(tables.TabPinned).U64(id).End()
	}
}
