package queuemirror

import (
	"io/fs"
	"os"
	"strings"
	"time"

	"mailraft/internal/platform"
)

// Deferred mail lies still for hours. A look at each of its files in each round would cost more than all other work, so this
// file lets the rounds skip the directories in which nothing has happened.
//
// The danger: a round misses a new file, or one that has ended or lost a recipient. But Postfix moves a deferred file to the
// active queue before it delivers it, and each file that comes or goes changes the ctime of its directory.

// fullLookRounds is the number of rounds after which each file is looked at anyway, because "postsuper -e" changes one in place.
const fullLookRounds = 5

// quietDirs has the hashed directories of the deferred queue whose last listing has found nothing but files that are open now.
type quietDirs map[string]*quietDir

type quietDir struct {
	info   fs.FileInfo // from before the listing
	rounds int         // that have begun since then
}

// noteListing records the state of a directory that is about to be listed. If a file of it stays closed, the caller must forget it.
func (q quietDirs) noteListing(dir string, info fs.FileInfo) {
	q.forget(dir)

	isDeferred := strings.HasPrefix(dir, deferred+"/")
	if q != nil && isDeferred && isSettled(platform.ChangeTime(info), time.Now()) {
		q[dir] = &quietDir{info: info}
	}
}

func (q quietDirs) forget(dir string) { delete(q, dir) }

// isUnchanged reports whether a directory with this state still has the entries of its last listing.
func (q quietDirs) isUnchanged(dir string, info fs.FileInfo) bool {
	d := q[dir]
	return d != nil && os.SameFile(d.info, info) && platform.ChangeTime(d.info).Equal(platform.ChangeTime(info))
}

// beginRound forgets the directories that have changed.
func (q quietDirs) beginRound(sp *spool) {
	for dir, d := range q {
		d.rounds++
		if info, err := sp.Lstat(dir); err != nil || !q.isUnchanged(dir, info) {
			q.forget(dir)
		}
	}
}

// skipsFiles reports whether this round needs no look at the files of a directory. The first round after a listing does look,
// because a file may have left or changed between the last look and that listing.
func (q quietDirs) skipsFiles(dir string) bool {
	d := q[dir]
	return d != nil && d.rounds%fullLookRounds != 1
}
