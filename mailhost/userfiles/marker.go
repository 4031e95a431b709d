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

// A server claims a mailbox at its first use in an activation: it raises the UIDs of all folders. The marker records that claim.
// It is in the home directory, so that a restored mailbox has its old marker.

// MarkerFile is the name of the marker. Its time of modification is the start of the last delivery.
const MarkerFile = "mailraft-used"

// markerMax limits the size of a marker in bytes. That is enough for 30,000 folders.
const markerMax = 1 << 20

// Marker is the content of MarkerFile. The zero value stands for a missing or damaged one.
type Marker struct {
	Block  uint64 // the first block of UIDs of the activation in which the mailbox was last used
	State  ClaimState
	Raised []string // the GUIDs of the folders that are raised already, while the state is Begun
}

// ClaimState says how far a claim has come.
type ClaimState string

// The states of a claim.
const (
	Begun ClaimState = "begun"
	Done  ClaimState = "done"
	Empty ClaimState = "empty" // the mailbox had no folder, and may still get some from the other server
)

// Covers reports whether all folders were raised to a block, or beyond.
func (m Marker) Covers(block uint64) bool { return m.Block >= block && m.State == Done }

// String returns the line of the file, without its end.
func (m Marker) String() string {
	return strings.TrimSpace(fmt.Sprint(m.Block, " ", m.State, " ", strings.Join(m.Raised, " ")))
}

// ParseMarker returns the zero value if the text is no marker.
func ParseMarker(text string) Marker {
	words := strings.Fields(text)
	if len(words) < 2 {
		return Marker{}
	}

	block, err := strconv.ParseUint(words[0], 10, 32)
	if err != nil {
		return Marker{}
	}
	return Marker{Block: block, State: ClaimState(words[1]), Raised: words[2:]}
}

// ReadMarker returns the marker in a home directory. The error is fs.ErrNotExist if there is none.
func ReadMarker(home string) (Marker, error) {
	text, err := readRegularFile(filepath.Join(home, MarkerFile))
	return ParseMarker(text), err
}

// WriteMarker replaces the marker in one step, because logins read it without a lock.
// It keeps the time, so that a login does not pass for a delivery.
func WriteMarker(home string, m Marker) error {
	return replaceFile(filepath.Join(home, MarkerFile), m.String()+"\n", cmp.Or(FindLastDelivery(home), never))
}

// never is the time of a marker that no delivery has touched.
var never = time.Unix(0, 0)

// FindLastDelivery returns when TouchMarker was last called, or the zero time.
func FindLastDelivery(home string) time.Time {
	info, err := os.Lstat(filepath.Join(home, MarkerFile))
	if err != nil || info.ModTime().Equal(never) {
		return time.Time{}
	}
	return info.ModTime()
}

// TouchMarker records that a delivery begins, if there is a marker.
func TouchMarker(home string) error {
	return ignoreMissing(unix.Lutimes(filepath.Join(home, MarkerFile), nil))
}

// RemoveMarker removes the marker, if there is one.
func RemoveMarker(home string) error {
	return ignoreMissing(os.Remove(filepath.Join(home, MarkerFile)))
}

// preparedFile spares the logins on a single server the look for the folder for deleted mail.
const preparedFile = "mailraft-locked"

// IsPrepared reports whether MarkPrepared has succeeded for a home directory.
func IsPrepared(home string) bool { return exists(filepath.Join(home, preparedFile)) }

// MarkPrepared records that the mailbox has its folder for deleted mail. It does nothing if the home directory is missing.
func MarkPrepared(home string) error {
	return ignoreMissing(replaceFile(filepath.Join(home, preparedFile), "", time.Now()))
}

// readRegularFile returns the start of a file. A link, a directory or a pipe in its place counts as missing.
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
	text, err := io.ReadAll(io.LimitReader(file, markerMax))
	return string(text), err
}

// replaceFile writes a private file without following a link in its place. It does not sync, because a lost file only causes work.
func replaceFile(path, text string, modified time.Time) error {
	temporary := path + ".new"
	_ = os.Remove(temporary) // a crash may have left it; if it stays, the next step fails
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

// exists reports whether a path leads to a file or a directory that the caller can reach.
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
