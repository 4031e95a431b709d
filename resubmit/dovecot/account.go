package dovecot

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// Two Dovecot servers, a pair, have the same mailboxes, so that one can replace the other. This file
// has the doveadm commands that read and change one user's mail on either server. The code that
// synchronizes the pair (sync.go) and removes duplicates (twins.go) is built on them.

// side is one of the two servers of a pair.
type side int

const (
	local side = iota
	peer
)

// account is the mail of one user on both servers. Only one goroutine uses it at a time.
type account struct {
	pair *Pair
	user string

	state    string    // what "doveadm sync -s" has returned; empty: the next synchronization compares everything
	syncedAt time.Time // the start of the last synchronization that has succeeded
	// settled is the status of the folders after that synchronization. A comparison with it shows whether a
	// folder has lost messages since.
	settled folders
	// synced is the same status, but is set only if no change has come too late for that synchronization. While
	// the folders still have this status, the mailbox can be skipped.
	synced folders
}

// folders has the status of each folder by its name, for both sides.
type folders [2]map[string]folder

type folder struct {
	Name          string `json:"mailbox"`
	GUID          string
	UIDNext       json.Number
	Messages      json.Number
	HighestModSeq json.Number
}

// message is a message in one folder of one server.
type message struct {
	Folder     string `json:"mailbox"`
	FolderGUID string `json:"mailbox-guid"`
	UID        json.Number
	GUID       string
	Flags      string
	Received   unixTime `json:"date.received.unixtime"` // when it was delivered
	Saved      unixTime `json:"date.saved.unixtime"`    // when it came into this folder, or later
	Stamps     string   `json:"hdr.x-mailraft-id"`      // header fields with a queue id, one in each line

	side       side
	stamp      mail.Stamp // the topmost of Stamps, which our delivery has added; zero if there is none
	isExpunged bool       // it is in the folder for deleted mail, mail.ExpungedFolder
}

const messageFields = "mailbox mailbox-guid uid guid flags date.received.unixtime date.saved.unixtime hdr.x-mailraft-id"

// unixTime is a time in seconds, which doveadm prints with or without quotes.
type unixTime int64

// UnmarshalJSON implements json.Unmarshaler.
func (t *unixTime) UnmarshalJSON(text []byte) error {
	_, err := fmt.Sscan(strings.Trim(string(text), `"`), (*int64)(t))
	return err
}

// run runs a mail command of doveadm for the user on one side.
func (a *account) run(ctx context.Context, s side, command string, args ...string) ([]byte, error) {
	words := append(strings.Fields(command), "-u", a.user)
	if s == peer {
		words = append(words, "-S", a.pair.Peer)
	}
	return a.pair.Local.Doveadm(ctx, append(words, args...)...)
}

// readRows runs a mail command of doveadm, and parses the table that it prints.
func readRows[T any](ctx context.Context, a *account, s side, command string, args ...string) (rows []T, err error) {
	out, err := a.run(ctx, s, "-f json "+command, args...)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &rows); err != nil {
		return nil, fmt.Errorf("cannot parse the output of doveadm %s: %w", command, err)
	}
	return rows, nil
}

func (a *account) readFolders(ctx context.Context) (all folders, err error) {
	for _, s := range a.pair.sides() {
		rows, err := readRows[folder](ctx, a, s, "mailbox status", "guid uidnext messages highestmodseq", "*")
		if err != nil {
			return all, err
		}
		all[s] = map[string]folder{}
		for _, f := range rows {
			all[s][f.Name] = f
		}
	}
	return all, nil
}

// fetchMessages returns the messages of both sides. The arguments are the fields and the query for "doveadm fetch".
func (a *account) fetchMessages(ctx context.Context, f folders, args ...string) (messages []message, err error) {
	for _, s := range a.pair.sides() {
		// A query that names no folder covers only the user's own folders, not shared or public ones.
		rows, err := readRows[message](ctx, a, s, "fetch", args...)
		if err != nil {
			return nil, err
		}
		for _, m := range rows {
			// A virtual folder lists a message again, with its own GUID but the name of the real folder.
			if real, isKnown := f[s][m.Folder]; isKnown && real.GUID != m.FolderGUID {
				continue
			}
			topmost, _, _ := strings.Cut(m.Stamps, "\n")
			m.stamp, _ = mail.ParseStamp(topmost)
			m.side = s
			m.isExpunged = m.Folder == a.pair.expunged
			messages = append(messages, m)
		}
	}
	return messages, nil
}

// query returns the query that selects only this message.
func (m message) query() query {
	return query{side: m.side, folderGUID: m.FolderGUID, uids: m.UID.String()}
}

// buildQueries returns a query of doveadm for each folder that has some of the messages.
func buildQueries(messages []message) (queries []query) {
	for _, m := range messages {
		i := slices.IndexFunc(queries, func(q query) bool { return q.side == m.side && q.folderGUID == m.FolderGUID })
		if i < 0 {
			queries = append(queries, m.query())
		} else {
			queries[i].uids += "," + m.UID.String()
		}
	}
	return queries
}

// uidsMax limits the messages in one query, and so the length of a command.
const uidsMax = 1000

// query selects messages of one folder on one server.
type query struct {
	side             side
	folderGUID, uids string
}

// after returns the query as arguments of doveadm, after another argument. That argument is never
// read as an option, because users choose the names of folders and keywords.
func (q query) after(argument string) []string {
	return []string{"--", argument, "mailbox-guid", q.folderGUID, "uid", q.uids}
}

// addFlags adds flags and keywords, which are separated by spaces.
func (a *account) addFlags(ctx context.Context, messages []message, flags string) error {
	for _, q := range buildQueries(messages) {
		if _, err := a.run(ctx, q.side, "flags add", q.after(flags)...); err != nil {
			return err
		}
	}
	return nil
}

// move moves each message to a folder on its own side, and creates the folder if necessary.
func (a *account) move(ctx context.Context, messages []message, folder string) error {
	for _, q := range buildQueries(messages) {
		if err := a.transfer(ctx, "move", q, folder); err != nil {
			return err
		}
	}
	return nil
}

// transfer runs the command "move" or "copy", and creates the folder if necessary.
func (a *account) transfer(ctx context.Context, command string, q query, folder string) error {
	if _, err := a.run(ctx, q.side, command, q.after(folder)...); err == nil {
		return nil
	}
	_, _ = a.run(ctx, q.side, "mailbox create", "--", folder) // if this fails, the command reports why
	_, err := a.run(ctx, q.side, command, q.after(folder)...)
	return err
}

// mergeFolders gives one GUID to each pair of folders that both servers have created under the same
// name. "doveadm sync" then merges their mail. Dovecot does this by itself from version 2.3.20 on.
//
// The GUID is a new one, because Dovecot remembers those of deleted folders, and would delete the folder again.
func (a *account) mergeFolders(ctx context.Context) error {
	f, err := a.readFolders(ctx)
	for _, name := range f.findConflicts() {
		guid := make([]byte, 16)
		rand.Read(guid)
		a.pair.Logger.Info("merging a folder that both servers have created", "mailbox", a.user, "folder", name)
		for _, s := range a.pair.sides() {
			_, failure := a.run(ctx, s, "mailbox update", "-g", fmt.Sprintf("%x", guid), "--", name)
			err = errors.Join(err, failure)
		}
	}
	return err
}

// findConflicts returns the names under which the servers have unrelated folders. A folder that the
// other server knows by another name was renamed, which Dovecot can synchronize.
func (f folders) findConflicts() (names []string) {
	uses := map[string]int{}
	for _, ofSide := range f {
		for _, one := range ofSide {
			uses[one.GUID]++
		}
	}
	for name, ours := range f[local] {
		if uses[ours.GUID] == 1 && uses[f[peer][name].GUID] == 1 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
