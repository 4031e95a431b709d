package raftlog

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
)

// maxCopy is the most entry data, in bytes, that compactIfMostlyFree will copy. It
// keeps compaction from delaying startup. A larger log keeps its free pages and
// reuses them. maxCopy is also the file size up to which compaction isn't
// worthwhile.
const maxCopy = 16 << 20

// compactIfMostlyFree reclaims disk space at startup, before the database is opened.
// bbolt never shrinks its file, so if the entries take up at most a quarter of
// it, we replace the file with a compacted copy. liveBytes is the total size of
// the entries.
//
// If compaction fails, the old file is kept. The caller must sync the directory
// afterward, to make the replacement durable.
func compactIfMostlyFree(o Options, liveBytes int64) {
	info, err := os.Stat(o.Path)
	if err != nil {
		return // Open will create a missing file
	}
	if liveBytes > min(maxCopy, info.Size()/4) || info.Size() <= maxCopy {
		return // too much to copy, or too little to gain
	}
	tmpPath := o.Path + ".new"
	err = copyFile(tmpPath, o.Path)
	if err == nil {
		err = os.Rename(tmpPath, o.Path)
	}
	if err != nil {
		o.Logger.Warn("cannot compact the raft log to free disk space, will retry at the next startup", "error", err)
		_ = os.Remove(tmpPath)
	}
}

// copyFile writes a compacted copy of the database to a new file, and syncs it.
func copyFile(to, from string) error {
	_ = os.Remove(to) // may be left over from a crash
	src, err := bbolt.Open(from, 0o600, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := bbolt.Open(to, 0o600, &bbolt.Options{
		Timeout:        lockTimeout,
		NoSync:         true, // one sync at the end is enough
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
	})
	if err != nil {
		return err
	}
	const maxTxSize = 1 << 20 // bytes per transaction
	return errors.Join(bbolt.Compact(dst, src, maxTxSize), dst.Sync(), dst.Close())
}
