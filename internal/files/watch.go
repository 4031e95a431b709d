package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// Watch detects changes to a set of files, so that a new certificate or
// password can take effect without a restart. The zero value is ready to use,
// and will load the files on the first call to Reload. A Watch is not safe for
// concurrent use.
type Watch struct {
	Err  error         // error from the last read; nil if the current files are in use
	seen []os.FileInfo // state of each file just before the last read; nil for a missing file
}

// Reload calls read, which should load the files at paths, if any of them has
// changed since the last call. The result is stored in w.Err. If the last read
// failed with an *fs.PathError, Reload calls it again even without a change,
// since a disk or system error can clear up on its own.
//
// It reports whether there's anything new to log: either a successful read or a
// different error than before.
func (w *Watch) Reload(read func() error, paths ...string) (shouldLog bool) {
	var now []os.FileInfo
	for _, path := range paths {
		info, _ := os.Stat(path)
		now = append(now, info)
	}
	_, wasUnreadable := errors.AsType[*fs.PathError](w.Err)
	if !wasUnreadable && slices.EqualFunc(now, w.seen, IsSameVersion) {
		return false
	}
	before := w.Err
	w.seen, w.Err = now, read()
	return w.Err == nil || w.Err.Error() != fmt.Sprint(before)
}
