package userfiles

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// The marker file records a mailbox's last UID bump (see package hook). It's
// kept in the home directory, so that restoring a mailbox from a backup also
// restores its old marker.

// MarkerFile is the marker's filename within the home directory. The file's
// modification time is the start of the last delivery.
const MarkerFile = "mailraft-used"

// maxMarkerSize is the maximum size of a marker in bytes, enough for 30,000 folders.
const maxMarkerSize = 1 << 20

// Marker is the content of [MarkerFile]. The zero value represents a missing or
// corrupt marker.
type Marker struct {
	Block         uint64 // block number assigned to the activation in which the mailbox was last used
	State         BumpState
	BumpedFolders []string // GUIDs of the folders bumped so far, while State is Begun
}

// BumpState is the progress of a UID bump.
type BumpState string

// Values for Marker.State.
const (
	Begun BumpState = "begun"
	Done  BumpState = "done"
	Empty BumpState = "empty" // the mailbox had no folders, but may still receive some from the other server
)

// IsBumpedTo reports whether every folder has been bumped to block or higher.
func (m Marker) IsBumpedTo(block uint64) bool { return m.Block >= block && m.State == Done }

// String formats m as it's stored in the file, without the trailing newline.
// Examples are "4 done" and "4 begun GUID1 GUID2".
func (m Marker) String() string {
	return strings.TrimSpace(fmt.Sprint(m.Block, " ", m.State, " ", strings.Join(m.BumpedFolders, " ")))
}

// ParseMarker parses the format produced by [Marker.String]. It returns the
// zero value if text is malformed.
func ParseMarker(text string) Marker {
	words := strings.Fields(text)
	if len(words) < 2 {
		return Marker{}
	}

	block, err := strconv.ParseUint(words[0], 10, 32)
	if err != nil {
		return Marker{}
	}
	return Marker{Block: block, State: BumpState(words[1]), BumpedFolders: words[2:]}
}

// ReadMarker reads the marker in home. It returns [fs.ErrNotExist] if the
// marker is missing or isn't a regular file.
func ReadMarker(home string) (Marker, error) {
	text, err := readRegularFile(filepath.Join(home, MarkerFile))
	return ParseMarker(text), err
}

// WriteMarker replaces the marker atomically, because logins read it without
// locking. It preserves the modification time, so that a login isn't mistaken
// for a delivery.
func WriteMarker(home string, m Marker) error {
	return replaceFile(filepath.Join(home, MarkerFile), m.String()+"\n", cmp.Or(LastDelivery(home), neverDelivered))
}

// neverDelivered is the modification time of a marker that no delivery has touched.
var neverDelivered = time.Unix(0, 0)

// LastDelivery returns when [TouchMarker] was last called for home, or the zero
// time if there's no marker or it was never touched.
func LastDelivery(home string) time.Time {
	info, err := os.Lstat(filepath.Join(home, MarkerFile))
	if err != nil || info.ModTime().Equal(neverDelivered) {
		return time.Time{}
	}
	return info.ModTime()
}

// TouchMarker records the start of a delivery. It does nothing if there is no marker.
func TouchMarker(home string) error {
	return ignoreMissing(unix.Lutimes(filepath.Join(home, MarkerFile), nil))
}

// RemoveMarker removes the marker, if there is one.
func RemoveMarker(home string) error {
	return ignoreMissing(os.Remove(filepath.Join(home, MarkerFile)))
}

// preparedFile is an empty file in the home directory. Despite its filename, it
// isn't a lock. It indicates that the folder where Dovecot keeps the user's
// deleted mail has been created, so that later logins can skip checking for it.
// It's only used on a server that isn't part of a pair.
const preparedFile = "mailraft-locked"

// IsPrepared reports whether [MarkPrepared] has succeeded for home.
func IsPrepared(home string) bool { return exists(filepath.Join(home, preparedFile)) }

// MarkPrepared records that the mailbox's deleted-mail folder has been created.
// It does nothing if home doesn't exist.
func MarkPrepared(home string) error {
	return ignoreMissing(replaceFile(filepath.Join(home, preparedFile), "", time.Now()))
}

// readRegularFile reads up to maxMarkerSize bytes from a file. It treats a
// symbolic link, directory or pipe as missing.
func readRegularFile(path string) (string, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, unix.ELOOP) {
		return "", fs.ErrNotExist
	}
	if err != nil {
		return "", err
	}
	defer file.Close()

	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return "", fs.ErrNotExist
	}
	text, err := io.ReadAll(io.LimitReader(file, maxMarkerSize))
	return string(text), err
}

// replaceFile atomically replaces path with a private file, without following
// symbolic links. It skips fsync, because losing the file only causes extra
// work.
func replaceFile(path, text string, modified time.Time) error {
	temporary := path + ".new"
	_ = os.Remove(temporary) // may be left over from a crash; if this fails, so will OpenFile
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	_, err = file.WriteString(text)
	stamp := unix.NsecToTimespec(modified.UnixNano())
	timeErr := unix.UtimesNanoAt(unix.AT_FDCWD, temporary, []unix.Timespec{stamp, stamp}, unix.AT_SYMLINK_NOFOLLOW)
	if err := errors.Join(err, timeErr, file.Close()); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}

// exists reports whether path exists and is accessible, following symbolic links.
func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
