package queuemirror

import (
	"io/fs"
	"os"
	"strings"
	"time"

	"mailraft/internal/platform"
)

// Deferred mail can sit untouched for hours, and checking each file in every
// round would cost more than everything else we do. Postfix spreads the
// deferred queue over hashed subdirectories, such as deferred/3. This file lets
// the sender skip the quiet ones, meaning those that haven't changed since it
// last listed them.
//
// We can't afford to miss a file that has been added, removed, or delivered to
// some of its recipients. Fortunately, Postfix moves a deferred file to the
// active queue before delivering it, and adding or removing a file changes its
// directory's ctime. So all three cases show up in the ctime.

// fullCheckRounds is how often, in rounds, we check the files in a quiet
// directory anyway. "postsuper -e" modifies a file in place, which doesn't
// change the directory's ctime.
const fullCheckRounds = 5

// quietDirs holds the quiet directories, by path within the spool. A nil
// quietDirs records nothing, for callers that must list everything.
//
// The sender tracks a queue file by keeping it open. A directory only belongs
// here while every file from its last listing is open, since we only try to
// open a file when we find it in a listing.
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

	// Don't rely on a ctime from the current clock tick, because the directory
	// could change again and keep the same one.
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

// skipsFiles reports whether this round can skip checking the files in dir.
// Files in a quiet directory are only checked in rounds 1, 6, 11 and so on
// after its listing.
//
// Round 1 is needed because each round checks the files first and records the
// ctime afterward. If Postfix moved a file out between those two steps, the
// check missed the move, and the directory won't look changed either.
func (q quietDirs) skipsFiles(dir string) bool {
	d := q[dir]
	return d != nil && d.rounds%fullCheckRounds != 1
}
