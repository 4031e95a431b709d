package queuemirror

import (
	"io/fs"
	"os"
	"strings"
	"time"

	"mailraft/internal/platform"
)

// Deferred mail can sit untouched for hours, and checking each file in every
// round would cost more than everything else we do. This file lets the sender
// skip deferred subdirectories that haven't changed.
//
// We can't afford to miss a file that's new, finished, or has lost a recipient.
// Fortunately, Postfix moves a deferred file to the active queue before
// delivering it, and adding or removing a file changes its directory's ctime.

// fullCheckRounds is how often, in rounds, we check every file regardless,
// because "postsuper -e" modifies files in place.
const fullCheckRounds = 5

// quietDirs tracks the hashed subdirectories of the deferred queue that don't
// need to be listed again, because the sender has every file from the last
// listing open. It's keyed by path within the spool.
type quietDirs map[string]*quietDir

type quietDir struct {
	info   fs.FileInfo // captured before the listing
	rounds int         // rounds started since the listing
}

// recordListing records the state of a directory that's about to be listed. The
// caller must call forget if it doesn't end up with all of the directory's
// files open.
func (q quietDirs) recordListing(dir string, info fs.FileInfo) {
	q.forget(dir)

	isDeferred := strings.HasPrefix(dir, deferred+"/")
	if q != nil && isDeferred && isSettled(platform.ChangeTime(info), time.Now()) {
		q[dir] = &quietDir{info: info}
	}
}

func (q quietDirs) forget(dir string) { delete(q, dir) }

// isUnchanged reports whether dir, whose current state is info, still has the
// same entries as when it was last listed.
func (q quietDirs) isUnchanged(dir string, info fs.FileInfo) bool {
	d := q[dir]
	return d != nil && os.SameFile(d.info, info) && platform.ChangeTime(d.info).Equal(platform.ChangeTime(info))
}

// beginRound advances the round counts and forgets any directories that have changed.
func (q quietDirs) beginRound(sp *spool) {
	for dir, d := range q {
		d.rounds++
		if info, err := sp.Lstat(dir); err != nil || !q.isUnchanged(dir, info) {
			q.forget(dir)
		}
	}
}

// skipsFiles reports whether this round can skip checking the files in dir. The
// first round after a listing can't, because a file may have moved or changed
// between our last check and the listing.
func (q quietDirs) skipsFiles(dir string) bool {
	d := q[dir]
	return d != nil && d.rounds%fullCheckRounds != 1
}
