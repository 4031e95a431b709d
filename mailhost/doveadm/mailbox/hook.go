package mailbox

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/userfiles"
)

// This file wraps the operations of mailraft's hook program (package hook). A
// user's files must only be accessed with that user's privileges, and the
// replication service must never change its own uid, so each method starts a
// hook process to do the work.
//
// See package hook for UID bumps, blocks, markers and roles.

// Operation is the hook's first command-line argument. The values are sent to
// the other server, which may run another release during an upgrade, so don't
// change them to match the constants' names.
type Operation string

// Operations that the replication service invokes. The comments list the
// remaining arguments. An operation without a comment takes the same arguments
// as the previous one.
const (
	OpAnnounce      Operation = "announce"     // BLOCK SECONDS
	OpAdvance       Operation = "advance"      // BLOCK
	OpEndSessions   Operation = "end-sessions" // no arguments
	OpProgress      Operation = "progress"
	OpExempt        Operation = "waive"        // BLOCK EXEMPTION...; lets mailboxes skip their bump (see exemption.go)
	OpRecordRemoval Operation = "note-removal" // USER TIME
	OpDisks         Operation = "disks"        // USER, which may be empty

	OpMarker       Operation = "marker" // USER
	OpBump         Operation = "claim"
	OpRemoveMarker Operation = "release"
	OpRescan       Operation = "rescan"
	OpResetInbox   Operation = "reset-inbox"
	OpArchive      Operation = "archive"
	OpPrune        Operation = "prune"
	OpFindLink     Operation = "find-link" // USER FOLDER

	OpInspect Operation = "inspect" // UID:GID HOME REMOVAL_TIME PATH...
	OpRetire  Operation = "retire"
	OpErase   Operation = "erase"
)

// queryHook runs op and returns its output, without the trailing newline.
func (s Server) queryHook(ctx context.Context, op Operation, args ...string) (string, error) {
	out, err := s(ctx, doveadm.Command{IsHook: true, Args: append([]string{string(op)}, args...)})
	return strings.TrimSuffix(string(out), "\n"), err
}

func (s Server) runHook(ctx context.Context, op Operation, args ...string) error {
	_, err := s.queryHook(ctx, op, args...)
	return err
}

// AnnounceRole sets the block that the server will bump mailboxes to, and
// closes the server to logins for closedFor, rounded down to seconds. A
// duration of zero or less opens it.
func (s Server) AnnounceRole(ctx context.Context, block uint64, closedFor time.Duration) error {
	return s.runHook(ctx, OpAnnounce, fmt.Sprint(block), fmt.Sprint(int(max(closedFor.Seconds(), 0))))
}

// AdvanceRole is like AnnounceRole, but it never lowers the block, and doesn't
// open or close the server.
func (s Server) AdvanceRole(ctx context.Context, block uint64) error {
	return s.runHook(ctx, OpAdvance, fmt.Sprint(block))
}

// NoSessions is what OpEndSessions prints if its final check found no sessions.
const NoSessions = "none"

// EndSessions disconnects all users and reports whether every session is gone.
func (s Server) EndSessions(ctx context.Context) (allGone bool, err error) {
	out, err := s.queryHook(ctx, OpEndSessions)
	return out == NoSessions, err
}

// RecordProgress tells the server that a switchover away from it is making
// progress, so that it keeps waiting if it's shutting down.
func (s Server) RecordProgress(ctx context.Context) error { return s.runHook(ctx, OpProgress) }

// MeasureDisks measures the disk that holds mailraft's state and, unless c.User is
// empty, the disks that hold the user's files. On error, it still returns the
// disks that it could measure.
func (c Client) MeasureDisks(ctx context.Context) (disks []userfiles.Disk, err error) {
	out, err := c.Server.queryHook(ctx, OpDisks, c.User)
	_ = json.Unmarshal([]byte(out), &disks) // a failed hook may have printed nothing
	return disks, err
}

// ReadMarker returns the mailbox's marker, or nil if there isn't one. A
// malformed marker is returned as the zero Marker. It first waits for any UID
// bump in progress.
func (c Client) ReadMarker(ctx context.Context) (*userfiles.Marker, error) {
	out, err := c.Server.queryHook(ctx, OpMarker, c.User)
	if out == "" {
		return nil, err
	}
	return new(userfiles.ParseMarker(out)), err
}

// BumpUIDs bumps the UIDs in all of the user's folders, unless that has already
// been done during this activation.
func (c Client) BumpUIDs(ctx context.Context) error { return c.Server.runHook(ctx, OpBump, c.User) }

// RemoveMarker disconnects the user and removes the marker, so that any further
// use of the mailbox can be detected by the new marker that it creates.
func (c Client) RemoveMarker(ctx context.Context) error {
	return c.Server.runHook(ctx, OpRemoveMarker, c.User)
}

// Rescan makes Dovecot reread all of a Maildir's directories.
func (c Client) Rescan(ctx context.Context) error { return c.Server.runHook(ctx, OpRescan, c.User) }

// ResetInbox makes Dovecot discard the UID state of an empty Maildir INBOX.
// Unlike other folders, INBOX can't be reset by deleting it.
func (c Client) ResetInbox(ctx context.Context) error {
	return c.Server.runHook(ctx, OpResetInbox, c.User)
}

// Archive moves the mailbox's directories aside, leaving the user with an empty
// mailbox. It returns their new paths for display, or "" if there were none.
// For a removed user, see [Server.RetireRemovedUser].
func (c Client) Archive(ctx context.Context) (string, error) {
	return c.Server.queryHook(ctx, OpArchive, c.User)
}

// PruneArchives deletes the directories that Archive moved aside more than a week ago.
func (c Client) PruneArchives(ctx context.Context) error {
	return c.Server.runHook(ctx, OpPrune, c.User)
}

// SymlinkPath returns the path of a folder's directory if it's a symlink, or ""
// if it isn't.
func (c Client) SymlinkPath(ctx context.Context, folder string) (string, error) {
	return c.Server.queryHook(ctx, OpFindLink, c.User, folder)
}

// RecordRemoval records that the user was removed at removedAt, in Unix
// seconds. From then on, the server discards mail for that username that was
// accepted before that time, so a new user with the same name won't receive it.
func (c Client) RecordRemoval(ctx context.Context, removedAt int64) error {
	return c.Server.runHook(ctx, OpRecordRemoval, c.User, fmt.Sprint(removedAt))
}

// Dovecot can't look up a removed user, so the following methods take a Storage
// that was obtained while the user still existed.

// InspectRemovedUser checks whether a removed user's storage contains any mail.
func (s Server) InspectRemovedUser(ctx context.Context, files userfiles.Storage) (userfiles.Content, error) {
	const noRemovalTime = 0 // ignored, since inspecting doesn't rename anything
	out, err := s.queryHook(ctx, OpInspect, storageArgs(files, noRemovalTime)...)
	return userfiles.Content(out), err
}

// RetireRemovedUser archives a removed user's files by renaming them with removedAt, in
// Unix seconds, as a suffix. It returns the directory that now holds the mail,
// or "" if there was none.
func (s Server) RetireRemovedUser(ctx context.Context, files userfiles.Storage, removedAt int64) (string, error) {
	return s.queryHook(ctx, OpRetire, storageArgs(files, removedAt)...)
}

// EraseRemovedUser deletes the files that RetireRemovedUser archived with the
// same removedAt.
func (s Server) EraseRemovedUser(ctx context.Context, files userfiles.Storage, removedAt int64) error {
	return s.runHook(ctx, OpErase, storageArgs(files, removedAt)...)
}

func storageArgs(files userfiles.Storage, removedAt int64) []string {
	return append([]string{files.Owner, files.Home, fmt.Sprint(removedAt)}, files.Paths...)
}
