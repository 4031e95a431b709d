package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// Watch decides when files must be read again, so that a new certificate or password takes effect without a restart.
// The zero Watch has read nothing. It is not safe for concurrent use.
type Watch struct {
	Err  error         // why the present files cannot be used; nil if they are in use
	seen []os.FileInfo // the files before they were last read; an element is nil if the file was missing
}

// Reload calls read if one of the files has changed. It also does so if read has last failed with an *fs.PathError,
// because an error of the disk or the system can pass without a change of the files.
//
// Reload returns true if there is something to log: the files were read, or Err differs from the previous error.
func (w *Watch) Reload(read func() error, paths ...string) (isNews bool) {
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
