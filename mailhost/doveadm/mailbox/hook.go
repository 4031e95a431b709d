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

// The files of a user may be touched only with that user's rights, and the service must never change its own uid. So each of
// these methods starts our hook for one operation.

// Operation is the first argument of the hook.
type Operation string

// The operations of the hook for the service, with their further arguments.
const (
	OpAnnounce    Operation = "announce"     // BLOCK SECONDS
	OpAdvance     Operation = "advance"      // BLOCK
	OpEndSessions Operation = "end-sessions" // no arguments
	OpWaive       Operation = "waive"        // BLOCK WAIVER...
	OpNoteRemoval Operation = "note-removal" // USER TIME
	OpDisks       Operation = "disks"        // USER, which may be empty

	OpMarker     Operation = "marker" // USER
	OpClaim      Operation = "claim"
	OpRelease    Operation = "release"
	OpRescan     Operation = "rescan"
	OpResetInbox Operation = "reset-inbox"
	OpArchive    Operation = "archive"
	OpPrune      Operation = "prune"
	OpFindLink   Operation = "find-link" // USER FOLDER

	OpInspect Operation = "inspect" // UID:GID HOME STAMP PATH...
	OpRetire  Operation = "retire"
	OpErase   Operation = "erase"
)

// askHook runs an operation, and returns its output.
func (s Server) askHook(ctx context.Context, op Operation, args ...string) (string, error) {
	out, err := s(ctx, doveadm.Command{IsHook: true, Args: append([]string{string(op)}, args...)})
	return strings.TrimSuffix(string(out), "\n"), err
}

func (s Server) runHook(ctx context.Context, op Operation, args ...string) error {
	_, err := s.askHook(ctx, op, args...)
	return err
}

// AnnounceRole tells the hook the next block of UIDs of its server, and for how long it must keep users out.
func (s Server) AnnounceRole(ctx context.Context, block uint64, closedFor time.Duration) error {
	return s.runHook(ctx, OpAnnounce, fmt.Sprint(block), fmt.Sprint(int(max(closedFor.Seconds(), 0))))
}

// AdvanceRole raises the server's next block of UIDs, without opening or closing the server.
func (s Server) AdvanceRole(ctx context.Context, block uint64) error {
	return s.runHook(ctx, OpAdvance, fmt.Sprint(block))
}

// NoSessions is the output of OpEndSessions if its last look has found none.
const NoSessions = "none"

// EndSessions ends the sessions of all users, and reports whether they are all gone.
func (s Server) EndSessions(ctx context.Context) (areGone bool, err error) {
	out, err := s.askHook(ctx, OpEndSessions)
	return out == NoSessions, err
}

// ListDisks returns the disk with the files of the service, and those with the files of the user, unless User is empty. After a
// failure, it returns those that it could measure.
func (c Client) ListDisks(ctx context.Context) (disks []userfiles.Disk, err error) {
	out, err := c.Server.askHook(ctx, OpDisks, c.User)
	_ = json.Unmarshal([]byte(out), &disks) // a failed hook may have printed nothing
	return disks, err
}

// ReadMarker waits for a claim that is under way, and returns the marker. It returns nil if there is none.
func (c Client) ReadMarker(ctx context.Context) (*userfiles.Marker, error) {
	out, err := c.Server.askHook(ctx, OpMarker, c.User)
	if out == "" {
		return nil, err
	}
	return new(userfiles.ParseMarker(out)), err
}

// Claim raises the UIDs of all folders, unless that was done in this activation.
func (c Client) Claim(ctx context.Context) error { return c.Server.runHook(ctx, OpClaim, c.User) }

// Release ends the user's sessions, and removes the marker. A further use leaves a new one.
func (c Client) Release(ctx context.Context) error { return c.Server.runHook(ctx, OpRelease, c.User) }

// Rescan makes Dovecot read all directories of a Maildir again.
func (c Client) Rescan(ctx context.Context) error { return c.Server.runHook(ctx, OpRescan, c.User) }

// ResetInbox makes Dovecot forget the UIDs in the empty inbox of a Maildir, which cannot be deleted.
func (c Client) ResetInbox(ctx context.Context) error {
	return c.Server.runHook(ctx, OpResetInbox, c.User)
}

// Archive renames the directories of the mailbox, so that it is empty.
func (c Client) Archive(ctx context.Context) error { return c.Server.runHook(ctx, OpArchive, c.User) }

// Prune deletes the archives of the mailbox that are older than a week.
func (c Client) Prune(ctx context.Context) error { return c.Server.runHook(ctx, OpPrune, c.User) }

// FindLink returns the directory of a folder if that is a symbolic link, and otherwise "".
func (c Client) FindLink(ctx context.Context, folder string) (string, error) {
	return c.Server.askHook(ctx, OpFindLink, c.User, folder)
}

// NoteRemoval makes the server discard mail from before a time, in seconds, if that mail is sent to the user's name again.
func (c Client) NoteRemoval(ctx context.Context, stamp int64) error {
	return c.Server.runHook(ctx, OpNoteRemoval, c.User, fmt.Sprint(stamp))
}

// Dovecot tells nothing about a removed user, so the following methods get the storage that it has named earlier.

// Inspect looks whether a storage has mail.
func (s Server) Inspect(ctx context.Context, files userfiles.Storage) (userfiles.Content, error) {
	const noStamp = 0 // an inspection renames nothing
	out, err := s.askHook(ctx, OpInspect, listStorage(files, noStamp)...)
	return userfiles.Content(out), err
}

// Retire renames the files of a removed user, and returns the directory that has the mail now, or "". stamp ends the new names.
func (s Server) Retire(ctx context.Context, files userfiles.Storage, stamp int64) (string, error) {
	return s.askHook(ctx, OpRetire, listStorage(files, stamp)...)
}

// Erase deletes the files that Retire has renamed with a stamp.
func (s Server) Erase(ctx context.Context, files userfiles.Storage, stamp int64) error {
	return s.runHook(ctx, OpErase, listStorage(files, stamp)...)
}

func listStorage(files userfiles.Storage, stamp int64) []string {
	return append([]string{files.Owner, files.Home, fmt.Sprint(stamp)}, files.Paths...)
}
