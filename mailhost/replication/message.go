package replication

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// message is one copy of a message, in one folder on one server, as listed by
// "doveadm fetch". Fields that weren't fetched are zero. mailAccess.fetch fills
// in the unexported fields, except for origin, which is inferred when checking
// for lost mail.
type message struct {
	Folder     string `json:"mailbox"`
	FolderGUID string `json:"mailbox-guid"`
	UID        number `json:"UID"`
	GUID       string `json:"GUID"`
	Flags      string `json:"Flags"`
	Received   number `json:"date.received.unixtime"` // delivery time, in Unix seconds
	Saved      number `json:"date.saved.unixtime"`    // when it was added to this folder; Dovecot may report a later time
	Stamps     string `json:"hdr.x-mailraft-id"`      // X-Mailraft-Id headers, one per line
	Size       number `json:"size.physical"`          // in bytes

	side       Side
	stamp      mail.Stamp // the topmost of Stamps, which our delivery added; zero if there is none
	isExpunged bool       // a tombstone in Expunged: the user deleted or moved the message
	isRemoved  bool       // a tombstone in RemovedFolder: doveadm removed the message
	origin     string     // for a message in RemovedFolder, the GUID of the folder it came from, or "" if unknown
}

// Field lists for "doveadm fetch". indexedFields is cheap, because Dovecot can
// serve it entirely from the index.
const (
	indexedFields = "mailbox mailbox-guid uid guid flags"
	sizedFields   = indexedFields + " size.physical"
	datedFields   = indexedFields + " date.received.unixtime date.saved.unixtime"
	messageFields = datedFields + " hdr.x-mailraft-id"
)

// copyKey identifies a copy by folder, UID and message GUID. A replicated copy
// has the same key on both servers.
type copyKey struct {
	folderGUID string
	uid        number
	guid       string
}

func (m message) key() copyKey { return copyKey{folderGUID: m.FolderGUID, uid: m.UID, guid: m.GUID} }

// uidKey returns a key with only the folder and UID. A damaged server may have
// a different message under the same uidKey.
func (m message) uidKey() copyKey { return copyKey{folderGUID: m.FolderGUID, uid: m.UID} }

// isLive reports whether m is in one of the user's ordinary folders, rather
// than being a tombstone.
func (m message) isLive() bool { return !m.isExpunged && !m.isRemoved }

// hasFlagsOf reports whether m and o have the same flags and keywords. It
// ignores \Recent, which is specific to a session (RFC 3501 §2.3.2).
func (m message) hasFlagsOf(o message) bool {
	sortFlags := func(flags string) []string {
		return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(strings.ToLower(flags), `\recent`, "")))
	}
	return m.Flags == o.Flags || slices.Equal(sortFlags(m.Flags), sortFlags(o.Flags))
}

func (m message) hasFlag(flag string) bool { return slices.Contains(strings.Fields(m.Flags), flag) }

// copies is a message listing. It can span folders and servers.
type copies []message

func (c copies) has(f func(message) bool) bool       { return slices.ContainsFunc(c, f) }
func (c copies) without(f func(message) bool) copies { return slices.DeleteFunc(slices.Clone(c), f) }

func (c copies) filter(f func(message) bool) (some copies) {
	for _, m := range c {
		if f(m) {
			some = append(some, m)
		}
	}
	return some
}

func (c copies) guids() map[string]bool {
	set := map[string]bool{}
	for _, m := range c {
		set[m.GUID] = true
	}
	return set
}

// except returns the copies of messages that have no copy in other.
func (c copies) except(other copies) copies {
	isInOther := other.guids()
	return c.filter(func(m message) bool { return !isInOther[m.GUID] })
}

// join appends more to c. If c is empty, it returns more itself to avoid
// copying a long listing.
func (c copies) join(more copies) copies {
	if len(c) == 0 {
		return more
	}
	return append(c, more...)
}

// groupBy groups the copies by key and yields the groups in key order.
func (c copies) groupBy(keyOf func(message) string) iter.Seq2[string, copies] {
	byKey := map[string]copies{}
	for _, m := range c {
		key := keyOf(m)
		byKey[key] = append(byKey[key], m)
	}

	return func(yield func(string, copies) bool) {
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			if !yield(key, byKey[key]) {
				return
			}
		}
	}
}
