package raftlog

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
)

// copyMax limits the entries, in bytes, that compactFile copies, so that it does not
// delay a start. A log with more entries keeps its free pages, and uses them again.
const copyMax = 16 << 20

// compactFile replaces a log file that is mostly free by a copy without free pages,
// because bbolt never shrinks a file. live is the size of all entries in bytes.
//
// If the file cannot be replaced, the old one stays. Open syncs the directory afterwards.
func compactFile(o Options, live int64) {
	info, err := os.Stat(o.Path)
	if err != nil {
		return // a missing file is created later
	}
	if live > min(copyMax, info.Size()/4) || info.Size() <= copyMax {
		return // too much to copy, or too little to gain
	}
	name := o.Path + ".new"
	err = copyFile(name, o.Path)
	if err == nil {
		err = os.Rename(name, o.Path)
	}
	if err != nil {
		o.Logger.Warn("cannot compact the raft log to free disk space, will retry at the next startup", "error", err)
		_ = os.Remove(name)
	}
}

// copyFile writes all entries and the vote to a new file, and syncs it.
func copyFile(to, from string) error {
	_ = os.Remove(to) // left by a crash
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
	const transaction = 1 << 20 // bytes
	return errors.Join(bbolt.Compact(dst, src, transaction), dst.Sync(), dst.Close())
}
