package queuemirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"mailraft/internal/platform"

	"golang.org/x/sys/unix"
)

// This file contains everything we know about Postfix's queue directory: where
// the files are, which ones are complete, and how to add or remove one while
// Postfix is running.
//
// Each message is one file, named after its queue ID, that Postfix renames from
// queue to queue. Some queues are hashed, meaning split into subdirectories by
// the first characters of the ID, as in deferred/3/3F2A1B04C7.

const (
	// ownDir holds our files. It's inside the spool so that it's lost along
	// with the spool, and so that we can rename files between it and the
	// queues.
	ownDir = "mailraft"
	// idFile is a symlink whose target is the spool ID.
	idFile = ownDir + "/id"
	// historyFile lets the other server detect a rollback (see history.go).
	historyFile = ownDir + "/history"
	// stageDir holds mail that we're taking over, until it's ready for Postfix.
	stageDir = ownDir + "/stage"
	// asideDir holds our own mail that the other server has taken over, so that
	// we don't send it too.
	asideDir = ownDir + "/aside"

	incoming = "incoming"
	deferred = "deferred"
	hold     = "hold"
	// Files in maildrop aren't mirrored, because Postfix hasn't checked them
	// yet. We still look there, since "postsuper -r" moves queued files back to
	// it, and some filters reinject mail through it.
	maildrop = "maildrop"

	modeReady  = 0o700 // file mode that Postfix sets once a file is complete
	modeExpire = 0o010 // mode bit that "postsuper -e" sets to make a message expire

	// missesUntilGone is how many listings must miss a file before we believe it's
	// gone. A single listing can miss a file that Postfix is moving.
	missesUntilGone = 5
)

var (
	// queues lists the queues in the order that new mail passes through them,
	// so that a walk follows a moving file instead of missing it.
	queues = []string{maildrop, incoming, "active", deferred, hold}
	// logDirs lists the directories where Postfix keeps a log for each message,
	// named after its queue ID. The logs must be mirrored too. Once a recipient
	// has been delivered or has failed, they're the only record that Postfix
	// still has to send a DSN (a bounce or delivery report).
	logDirs = []string{"bounce", "trace"}

	// isValidID reports whether a string is a well-formed queue ID, such as
	// "3F2A1B04C7", or spool ID. A valid ID is safe to use as a filename.
	isValidID = regexp.MustCompile(`^[0-9A-Za-z]{6,40}$`).MatchString
)

// CheckHashing returns an error if hashed, the value of hash_queue_names,
// includes incoming, hold or one of logDirs. We don't use hashed subdirectories
// there, so we'd miss the logs, and Postfix wouldn't find the files that we
// add.
func CheckHashing(hashed []string) error {
	for _, dir := range append([]string{incoming, hold}, logDirs...) {
		if slices.Contains(hashed, dir) {
			return errHashQueueNames
		}
	}
	return nil
}

// RemoveOwnFiles removes the mirror's files from the queue directory dir,
// except for any mail that is staged or was moved aside. If anything remains,
// it returns the path of the directory that holds it.
func RemoveOwnFiles(dir string) (remaining string) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return ""
	}
	defer root.Close()

	for _, name := range []string{idFile, historyFile, stageDir, asideDir, ownDir} {
		if ignoreMissing(root.Remove(name)) != nil { // fails for a non-empty directory
			remaining = path.Join(dir, ownDir)
		}
	}
	return remaining
}

// A message is a queue file with its logs and metadata. Both copies and notes
// are stored in this form.
type message struct {
	Identity   Identity  `cbor:"Identity"`
	IsHeld     bool      `cbor:"IsHeld"`
	IsExpiring bool      `cbor:"IsExpiring"`
	Content    []byte    `cbor:"Content"`
	Logs       [2][]byte `cbor:"Logs"` // the bounce and trace logs, in the order of logDirs

	// A note has no content or logs. Instead, it records the spool and queue ID
	// that the message was given in the takeover.
	NewSpool string `cbor:"NewSpool"`
	NewID    string `cbor:"NewID"`
}

// An Identity distinguishes a queue file from a later one with the same name,
// since Postfix reuses short queue IDs.
type Identity struct {
	Size int64 `cbor:"Size"` // constant, since Postfix only modifies a complete file in place
	Born int64 `cbor:"Born"` // birth time in Unix nanoseconds; 0 if the filesystem doesn't record it
}

// fileState holds the inode metadata of a queue file.
type fileState struct {
	Identity
	// changed is the inode's ctime, which tells the sender when to reread the file.
	changed time.Time
	mode    uint16
	uid     int
}

func (s fileState) isRegular() bool  { return s.mode&unix.S_IFMT == unix.S_IFREG }
func (s fileState) isComplete() bool { return s.isRegular() && s.mode&modeReady == modeReady }

// A spool is this server's open queue directory. Paths are relative to it.
type spool struct {
	disk
	id string // random; stored in idFile
	// incomingInfo describes the "incoming" directory. A new inode there tells
	// the sender that the spool was copied to another disk.
	incomingInfo fs.FileInfo
	postfixOwner owner
}

// openSpool opens the queue directory, assigning it an ID if it doesn't have
// one. The caller must close it.
func (m *Mirror) openSpool(ctx context.Context) (*spool, error) {
	dir, err := m.QueueDir(ctx)
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil { // locateFile needs the canonical path
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}

	sp := &spool{disk: disk{Root: root, beforeStep: m.beforeStep}}
	if err := sp.prepare(); err != nil {
		root.Close()
		return nil, fmt.Errorf("open %s: %w", dir, err)
	}
	return sp, nil
}

// prepare creates our directories and the spool ID if necessary, then fills in
// sp's fields.
func (sp *spool) prepare() error {
	info, err := sp.Stat(incoming)
	if err != nil {
		return err
	}
	sp.incomingInfo, sp.postfixOwner = info, ownerOf(info)

	if info, err := sp.Lstat(ownDir); err == nil && ownerOf(info).uid != os.Geteuid() {
		return fmt.Errorf("%q in the Postfix queue directory must be owned by root", ownDir)
	}

	// Check each path, since an admin or a backup program may have dropped an
	// empty directory. A missing idFile means that this is a new spool.
	if slices.ContainsFunc([]string{idFile, stageDir, asideDir}, sp.isMissing) {
		if err := sp.makeDirs(ownDir, stageDir, asideDir); err != nil {
			return err
		}
	}

	// Store the ID as a symlink target. Creating a symlink is atomic, and only
	// one process can succeed.
	if sp.isMissing(idFile) {
		err := sp.runStep(stepCreate, idFile, "" /* to */, func() error { return sp.Symlink(rand.Text(), idFile) })
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	sp.id, err = sp.Readlink(idFile)
	return err
}

// walk calls visit with the path of every entry under dirs whose name is a
// valid queue ID. It doesn't follow symlinks.
//
// It skips the unchanged directories in quiet. Pass nil to list everything. A
// directory is cached before it's listed, so the caller must clear quiet if
// walk fails.
func (sp *spool) walk(dirs []string, quiet quietDirs, visit func(file string) error) error {
	for _, dir := range dirs {
		names, err := sp.list(dir)
		if ignoreMissing(err) != nil { // "postsuper -s" removes empty subdirectories
			return err
		}

		for _, name := range names {
			var err error
			switch entry := dir + "/" + name; {
			case len(name) == 1: // hashed subdirectories have one-character names
				err = sp.walkHashed(entry, quiet, visit)
			case isValidID(name):
				err = visit(entry)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// walkHashed walks entry if it's a directory. An unreadable directory must be
// an error, or we'd conclude that its mail had been delivered.
func (sp *spool) walkHashed(entry string, quiet quietDirs, visit func(file string) error) error {
	var info fs.FileInfo
	err := sp.runStep(stepList, entry, "" /* to */, func() (err error) {
		info, err = sp.Lstat(entry)
		return err
	})
	if err != nil || !info.IsDir() {
		return ignoreMissing(err)
	}

	// Remove entry's parent from the cache. A directory with subdirectories
	// must never be skipped, since its ctime doesn't reflect changes inside
	// them.
	quiet.forget(path.Dir(entry))
	if quiet.isUnchanged(entry, info) {
		return nil
	}
	quiet.recordListing(entry, info)
	return sp.walk([]string{entry}, quiet, visit)
}

// openFile opens a regular file for reading. It returns fs.ErrNotExist for
// anything else, such as a symlink or FIFO.
func (sp *spool) openFile(name string) (*os.File, fileState, error) {
	info, err := sp.Lstat(name)
	if err != nil {
		return nil, fileState{}, err
	}
	if !info.Mode().IsRegular() {
		return nil, fileState{}, fs.ErrNotExist
	}

	// O_NONBLOCK keeps us from hanging if the file has just been replaced by a FIFO.
	f, err := sp.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, fileState{}, err
	}
	state, err := readState(f)
	if err != nil {
		f.Close()
		return nil, state, err
	}
	return f, state, nil
}

// locateFile returns the queue and directory that currently contain the open
// file f. Both are empty if f was deleted, left the queues, or is no longer
// called name.
func (sp *spool) locateFile(f *os.File, name string) (queue, dir string, err error) {
	target, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd())) // ends in " (deleted)" if f was unlinked
	if err != nil {
		return "", "", err
	}

	target = strings.TrimPrefix(target, sp.Name()+"/")
	queue, _, _ = strings.Cut(target, "/")
	if path.Base(target) != name || !slices.Contains(queues, queue) {
		return "", "", nil
	}
	return queue, path.Dir(target), nil
}

// maxFileSize returns the size in bytes of the largest file that we mirror.
var maxFileSize = sync.OnceValue(func() int64 {
	memory, _ := platform.TotalMemory()
	return fileSizeLimit(memory)
})

// fileSizeLimit returns maxFileSize for a host with the given bytes of memory,
// or 0 if that's unknown. A transfer takes up to eight times the file's size,
// and our systemd unit is killed if it uses half of the memory.
func fileSizeLimit(memory uint64) int64 {
	return int64(min(cmp.Or(memory/32, math.MaxInt64), 256<<20))
}

// readContent reads all of f. It returns errSkipped if the file is too large.
// It does the same if Postfix doesn't own the file, which could then be a hard
// link to another user's file.
func (sp *spool) readContent(f *os.File, state fileState) ([]byte, error) {
	isOwnedByPostfix := state.isRegular() && state.uid == sp.postfixOwner.uid
	if !isOwnedByPostfix || state.Size > maxFileSize() {
		return nil, errSkipped
	}

	content := make([]byte, state.Size)
	_, err := io.ReadFull(io.NewSectionReader(f, 0, state.Size), content)
	return content, err
}

// readMessage reads qf, an open queue file with the queue ID name, and then its
// logs. Postfix writes to the log before marking a recipient as finished, so
// this order can't miss a pending DSN.
func (sp *spool) readMessage(name string, qf *queueFile) (message, error) {
	content, err := sp.readContent(qf.file, qf.state)
	if err != nil {
		return message{}, err
	}
	msg := message{Identity: qf.state.Identity, IsHeld: qf.queue == hold, IsExpiring: qf.state.mode&modeExpire != 0, Content: content}

	for i, log := range logDirs {
		f, state, err := sp.openFile(path.Join(log, name))
		if err == nil {
			msg.Logs[i], err = sp.readContent(f, state)
			f.Close()
		}
		if ignoreMissing(err) != nil {
			return message{}, err
		}
	}
	return msg, nil
}

// stage is the first step in taking over msg. It durably writes the message and
// its logs to stageDir, where Postfix can't see them, under the filename
// staged. The caller then saves the returned queue ID in a note, as NewID, and
// passes that note to [spool.release].
//
// Like Postfix's own queue IDs, the new one consists of the current microsecond
// and the file's inode number, in hex. The inode number makes it unique.
func (sp *spool) stage(staged string, msg message) (string, error) {
	staged = path.Join(stageDir, staged)
	mode := fs.FileMode(modeReady)
	if msg.IsExpiring {
		mode |= modeExpire
	}
	if err := sp.create(staged, msg.Content, mode, sp.postfixOwner); err != nil {
		return "", err
	}

	for i, log := range logDirs {
		if len(msg.Logs[i]) == 0 {
			continue
		}
		if err := sp.create(staged+"."+log, msg.Logs[i], 0o600, sp.postfixOwner); err != nil {
			return "", err
		}
	}

	info, err := sp.Lstat(staged)
	if err != nil {
		return "", err
	}
	id := fmt.Sprintf("%05X%X", time.Now().UnixMicro()%1e6, info.Sys().(*syscall.Stat_t).Ino)
	return id, sp.sync(stageDir, ownDir)
}

// release moves the message called staged from stageDir into the Postfix queue,
// under the queue ID note.NewID. It skips any steps completed before a crash.
// The caller must sync the queue directories.
func (sp *spool) release(staged string, note message) error {
	staged = path.Join(stageDir, staged)

	// Move the logs first. Postfix immediately deletes a file with no pending
	// recipients, and must find its logs by then to send the DSNs.
	for _, log := range logDirs {
		if sp.isMissing(staged + "." + log) {
			continue
		}
		if err := sp.rename(staged+"."+log, path.Join(log, note.NewID)); err != nil {
			return err
		}
		if err := sp.sync(log); err != nil {
			return err
		}
	}

	switch {
	case sp.isMissing(staged):
		return nil
	case note.IsHeld:
		return sp.rename(staged, path.Join(hold, note.NewID))
	}
	return sp.rename(staged, path.Join(incoming, note.NewID))
}

// moveAside moves the messages that the other server has taken over out of the
// Postfix queue, and returns how many it moved. They go to a subdirectory of
// asideDir named after their set. That name, t.Name, comes from the other
// server, so only its last element is used.
func (sp *spool) moveAside(t Takeover) (int, error) {
	aside := path.Join(asideDir, path.Base(t.Name))
	if err := sp.makeDirs(aside); err != nil {
		return 0, err
	}

	moved := map[string]bool{}
	moveMessage := func(file string) error {
		name := path.Base(file)
		takenIdentity, isTaken := t.Messages[name]
		if !isTaken {
			return nil
		}

		// Check the identity, because Postfix may have reused the queue ID for
		// a new message that the other server doesn't have.
		f, state, err := sp.openFile(file)
		if err != nil {
			return ignoreMissing(err)
		}
		f.Close()
		if state.Identity != takenIdentity {
			return nil
		}

		moved[name] = true
		return ignoreMissing(sp.rename(file, path.Join(aside, name)))
	}

	// Postfix may be running, and a single listing can miss a file that it's moving.
	for range missesUntilGone {
		if err := sp.walk(queues, nil, moveMessage); err != nil {
			return 0, err
		}
	}

	// Move the logs too, or Postfix would keep them forever. That includes the
	// "defer" log, which isn't mirrored and only records why delivery was
	// delayed.
	err := sp.walk(append([]string{"defer"}, logDirs...), nil, func(file string) error {
		log, _, _ := strings.Cut(file, "/")
		if name := path.Base(file); moved[name] {
			return ignoreMissing(sp.rename(file, path.Join(aside, name+"."+log)))
		}
		return nil
	})
	// We rely on a rename being atomic, so only the destination is synced.
	return len(moved), errors.Join(err, sp.sync(aside))
}
