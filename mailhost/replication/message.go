package replication

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file has the listings of messages, which "doveadm fetch" prints.

// message is a message in one folder of one server.
type message struct {
	Folder     string `json:"mailbox"`
	FolderGUID string `json:"mailbox-guid"`
	UID        number `json:"UID"`
	GUID       string `json:"GUID"`
	Flags      string `json:"Flags"`
	Received   number `json:"date.received.unixtime"` // when it was delivered
	Saved      number `json:"date.saved.unixtime"`    // when it came into this folder, or later
	Stamps     string `json:"hdr.x-mailraft-id"`      // header fields with a queue id, one in each line
	Size       number `json:"size.physical"`          // in bytes

	side       Side
	stamp      mail.Stamp // the topmost of Stamps, which our delivery has added; zero if there is none
	isExpunged bool       // it is in the folder for deleted mail, mail.ExpungedFolder
	isRemoved  bool       // it is in RemovedFolder
	origin     string     // of a message in RemovedFolder: the GUID of its former folder, if judge can tell
}

// The fields for "doveadm fetch". The index has all of placeFields.
const (
	placeFields   = "mailbox mailbox-guid uid guid flags"
	sizedFields   = placeFields + " size.physical"
	messageFields = placeFields + " date.received.unixtime date.saved.unixtime hdr.x-mailraft-id"
)

// place is equal for the copies of a message on both servers.
type place struct {
	folderGUID string
	uid        number
	guid       string
}

func (m message) place() place { return place{folderGUID: m.FolderGUID, uid: m.UID, guid: m.GUID} }

// slot returns the folder and the UID alone, which a damaged server may have given to another message.
func (m message) slot() place { return place{folderGUID: m.FolderGUID, uid: m.UID} }

// isInFolder reports whether the message is in one of the user's folders, and not in one that keeps deleted mail.
func (m message) isInFolder() bool { return !m.isExpunged && !m.isRemoved }

// hasFlagsOf reports whether two copies have the same flags and keywords. \Recent belongs to a session (RFC 3501 §2.3.2).
func (m message) hasFlagsOf(o message) bool {
	sortFlags := func(flags string) []string {
		return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(strings.ToLower(flags), `\recent`, "")))
	}
	return m.Flags == o.Flags || slices.Equal(sortFlags(m.Flags), sortFlags(o.Flags))
}

func (m message) hasFlag(flag string) bool { return slices.Contains(strings.Fields(m.Flags), flag) }

// copies is a list of stored messages.
type copies []message

func (c copies) has(f func(message) bool) bool       { return slices.ContainsFunc(c, f) }
func (c copies) without(f func(message) bool) copies { return slices.DeleteFunc(slices.Clone(c), f) }

func (c copies) with(f func(message) bool) (some copies) {
	for _, m := range c {
		if f(m) {
			some = append(some, m)
		}
	}
	return some
}

// join appends more to c. It does not copy a long listing if c is empty.
func (c copies) join(more copies) copies {
	if len(c) == 0 {
		return more
	}
	return append(c, more...)
}

// sortInto yields the copies with each key, in the order of the keys.
func (c copies) sortInto(findKey func(message) string) iter.Seq2[string, copies] {
	byKey := map[string]copies{}
	for _, m := range c {
		key := findKey(m)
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
