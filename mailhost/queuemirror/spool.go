package queuemirror

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file has all that we know about the queue directory of Postfix: where its files are, which of them are complete, and
// how to add one or to take one away while Postfix runs.

const (
	// ownDir is inside the spool, so that it is lost with the spool, and so that files can be renamed between it and the queues.
	ownDir      = "mailraft"
	idFile      = ownDir + "/id"
	historyFile = ownDir + "/history"
	stageDir    = ownDir + "/stage"
	asideDir    = ownDir + "/aside"

	incoming = "incoming"
	deferred = "deferred"
	hold     = "hold"
	// maildrop has files that Postfix has not checked yet, so they get no copy. "postsuper -r" moves a file back there.
	maildrop = "maildrop"

	modeReady  = 0o700 // Postfix sets it when a file is complete
	modeExpire = 0o010 // "postsuper -e" sets it

	fileSizeMax = 256 << 20 // a file is held in memory
	// listingsMax is the number of listings that prove a file to be gone. One listing misses a file that Postfix moves meanwhile.
	listingsMax = 5
)

var (
	// queues are in the order in which new mail passes them, so that a listing follows a young file.
	queues = []string{maildrop, incoming, "active", deferred, hold}
	// logs have the notices that Postfix still owes for recipients that it has marked as finished.
	logs = []string{"bounce", "trace"}

	// isName reports whether a text can be the id of a message or of a spool.
	isName = regexp.MustCompile(`^[0-9A-Za-z]{6,40}$`).MatchString
)

// CheckHashing returns an error if Postfix hashes a directory into which we put files, because it would not find them there.
func CheckHashing(hashed []string) error {
	for _, dir := range append([]string{incoming, hold}, logs...) {
		if slices.Contains(hashed, dir) {
			return errHashed
		}
	}
	return nil
}

// RemoveOwnFiles removes our files from a queue directory, unless they have mail. It returns the path of our directory if that is left.
func RemoveOwnFiles(dir string) (left string) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return ""
	}
	defer root.Close()

	for _, name := range []string{idFile, historyFile, stageDir, asideDir, ownDir} {
		if ignoreMissing(root.Remove(name)) != nil { // fails for a directory with entries
			left = path.Join(dir, ownDir)
		}
	}
	return left
}

// message is a queue file with all that belongs to it.
type message struct {
	Identity   Identity  `cbor:"Identity"`
	IsHeld     bool      `cbor:"IsHeld"`
	IsExpiring bool      `cbor:"IsExpiring"`
	Content    []byte    `cbor:"Content"`
	Logs       [2][]byte `cbor:"Logs"` // in the order of logs

	// A takeover replaces the content by the place of the message in the spool of this server.
	NewSpool string `cbor:"NewSpool"`
	NewID    string `cbor:"NewID"`
}

// Identity distinguishes a file from a later one with the same name, because Postfix uses its short queue ids again.
type Identity struct {
	Size int64 `cbor:"Size"` // Postfix changes a complete file only in place
	Born int64 `cbor:"Born"` // in nanoseconds; zero if the file system does not record it
}

// fileState has the fields of a queue file's inode.
type fileState struct {
	Identity
	changed time.Time
	mode    uint16
	uid     int
}

func (s fileState) isRegular() bool { return s.mode&unix.S_IFMT == unix.S_IFREG }
func (s fileState) isReady() bool   { return s.isRegular() && s.mode&modeReady == modeReady }

// spool is the open queue directory of this server.
type spool struct {
	disk
	id       string // a new disk has another one
	incoming fs.FileInfo
	postfix  owner
}

// openSpool opens the queue directory, and gives it an id if it has none. The caller must close it.
func (m *Mirror) openSpool(ctx context.Context) (*spool, error) {
	dir, err := m.FindQueue(ctx)
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil { // locateFile compares paths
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

// prepare creates our directories and the id if they are missing, and reads the id and the user of Postfix.
func (sp *spool) prepare() error {
	info, err := sp.Stat(incoming)
	if err != nil {
		return err
	}
	sp.incoming, sp.postfix = info, ownerOf(info)

	if info, err := sp.Lstat(ownDir); err == nil && ownerOf(info).uid != os.Geteuid() {
		return fmt.Errorf("%q in the Postfix queue directory must be owned by root", ownDir)
	}

	// An administrator or a backup program may have dropped an empty directory.
	if slices.ContainsFunc([]string{idFile, stageDir, asideDir}, sp.isMissing) {
		if err := sp.makeDirs(ownDir, stageDir, asideDir); err != nil {
			return err
		}
	}

	// A link gets its name and its content at once, and only one process can create it.
	if sp.isMissing(idFile) {
		err := sp.run(stepCreate, idFile, "", func() error { return sp.Symlink(rand.Text(), idFile) })
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	sp.id, err = sp.Readlink(idFile)
	return err
}

// walk calls visit with the path of each entry that has the name of a message. It follows no links, and skips the directories
// that quiet knows to be unchanged. quiet may be nil.
func (sp *spool) walk(dirs []string, quiet quietDirs, visit func(file string) error) error {
	for _, dir := range dirs {
		names, err := sp.list(dir)
		if ignoreMissing(err) != nil { // "postsuper -s" removes empty subdirectories
			return err
		}

		for _, name := range names {
			var err error
			switch entry := dir + "/" + name; {
			case len(name) == 1: // Postfix hashes by single characters
				err = sp.walkHashed(entry, quiet, visit)
			case isName(name):
				err = visit(entry)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// walkHashed walks an entry if it is a directory. A damaged one is an error, because its mail would count as delivered.
func (sp *spool) walkHashed(entry string, quiet quietDirs, visit func(file string) error) error {
	var info fs.FileInfo
	err := sp.run(stepList, entry, "", func() (err error) {
		info, err = sp.Lstat(entry)
		return err
	})
	if err != nil || !info.IsDir() {
		return ignoreMissing(err)
	}

	quiet.forget(path.Dir(entry)) // its ctime does not show a change in this subdirectory
	if quiet.isUnchanged(entry, info) {
		return nil
	}
	quiet.noteListing(entry, info)
	return sp.walk([]string{entry}, quiet, visit)
}

// openFile opens a regular file. It returns fs.ErrNotExist for all else, such as a link or a pipe.
func (sp *spool) openFile(name string) (*os.File, fileState, error) {
	info, err := sp.Lstat(name)
	if err != nil {
		return nil, fileState{}, err
	}
	if !info.Mode().IsRegular() {
		return nil, fileState{}, fs.ErrNotExist
	}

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

// locateFile returns the queue and the directory that have an open file under this name now. Both are "" if the file was removed
// or renamed.
func (sp *spool) locateFile(f *os.File, name string) (queue, dir string, err error) {
	target, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd())) // ends with " (deleted)" for a removed file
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

// readContent returns the bytes of a file of Postfix. A hard link to a file of another user is refused.
func (sp *spool) readContent(f *os.File, state fileState) ([]byte, error) {
	isOfPostfix := state.isRegular() && state.uid == sp.postfix.uid
	if !isOfPostfix || state.Size > fileSizeMax {
		return nil, errSkipped
	}

	content := make([]byte, state.Size)
	_, err := io.ReadFull(io.NewSectionReader(f, 0, state.Size), content)
	return content, err
}

// readMessage reads a queue file, and then its logs, because Postfix writes a log before it marks the recipient as finished.
func (sp *spool) readMessage(name string, w *waiting) (message, error) {
	content, err := sp.readContent(w.file, w.state)
	if err != nil {
		return message{}, err
	}
	msg := message{Identity: w.state.Identity, IsHeld: w.queue == hold, IsExpiring: w.state.mode&modeExpire != 0, Content: content}

	for i, log := range logs {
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

// stage writes a message that was taken over from the other server durably into the spool, under a name that Postfix does not see.
// It returns the queue id that release will give it. Like those of Postfix, the id has the number of the inode, so that no other
// file can have it.
func (sp *spool) stage(staged string, msg message) (string, error) {
	staged = path.Join(stageDir, staged)
	mode := fs.FileMode(modeReady)
	if msg.IsExpiring {
		mode |= modeExpire
	}
	if err := sp.create(staged, msg.Content, mode, sp.postfix); err != nil {
		return "", err
	}

	for i, log := range logs {
		if len(msg.Logs[i]) == 0 {
			continue
		}
		if err := sp.create(staged+"."+log, msg.Logs[i], 0o600, sp.postfix); err != nil {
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

// release gives a staged message to Postfix. It skips the steps from before a crash. The caller must sync the queues.
func (sp *spool) release(staged string, msg message) error {
	staged = path.Join(stageDir, staged)

	// The logs go first, because Postfix removes a file without pending recipients at once.
	for _, log := range logs {
		if sp.isMissing(staged + "." + log) {
			continue
		}
		if err := sp.rename(staged+"."+log, path.Join(log, msg.NewID)); err != nil {
			return err
		}
		if err := sp.sync(log); err != nil {
			return err
		}
	}

	switch {
	case sp.isMissing(staged):
		return nil
	case msg.IsHeld:
		return sp.rename(staged, path.Join(hold, msg.NewID))
	}
	return sp.rename(staged, path.Join(incoming, msg.NewID))
}

// moveAside takes the files away from Postfix that the other server has in its own queue now. It returns their number.
func (sp *spool) moveAside(t Takeover) (int, error) {
	aside := path.Join(asideDir, path.Base(t.Name))
	if err := sp.makeDirs(aside); err != nil {
		return 0, err
	}

	moved := map[string]bool{}
	moveMessage := func(file string) error {
		name := path.Base(file)
		taken, isTaken := t.Messages[name]
		if !isTaken {
			return nil
		}

		// Postfix may have given the name to a new message, which the other server does not have. Its identity then differs.
		f, state, err := sp.openFile(file)
		if err != nil {
			return ignoreMissing(err)
		}
		f.Close()
		if state.Identity != taken {
			return nil
		}

		moved[name] = true
		return ignoreMissing(sp.rename(file, path.Join(aside, name)))
	}

	// Postfix may be running, and one listing misses a file that it moves meanwhile.
	for range listingsMax {
		if err := sp.walk(queues, nil, moveMessage); err != nil {
			return 0, err
		}
	}

	// The logs follow their messages, because Postfix would keep them for ever.
	err := sp.walk(append([]string{"defer"}, logs...), nil, func(file string) error {
		log, _, _ := strings.Cut(file, "/")
		if name := path.Base(file); moved[name] {
			return ignoreMissing(sp.rename(file, path.Join(aside, name+"."+log)))
		}
		return nil
	})
	return len(moved), errors.Join(err, sp.sync(aside))
}
