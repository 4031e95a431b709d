package queuemirror

import (
	"crypto/sha256"
	"errors"
	"path"
	"syscall"
)

// A quota keeps a mail flood on one server from filling the other server's
// disk. The receiver computes and enforces it, and tells the sender how many
// bytes are available. The sender only uses that figure to avoid making calls
// that would be rejected.

const (
	// A set may use a quarter of the space that would be free without it, up to
	// maxQuota bytes.
	quotaDivisor = 4
	maxQuota     = 4 << 30

	copyOverhead = 4096 // bytes charged per copy for its inode and partial last block
)

var errQuotaExceeded = errors.New("the queue mirror would use too much disk space on the other server")

// fitsQuota reports whether a set with available bytes of unused quota may grow
// by growth bytes.
//
// available can be negative if other files have filled the disk. Even then, we
// allow updates that don't grow a copy. Postfix marks a recipient as delivered
// without changing the file's size, and if we rejected that update, a takeover
// would deliver to that recipient again.
func fitsQuota(growth, available int64) bool { return growth <= max(0, available) }

// quotaCost returns the quota needed to store an encoded message and the digest
// that precedes it on disk, in bytes.
func quotaCost(encoded []byte) int64 { return sha256.Size + int64(len(encoded)) + copyOverhead }

// storedCost returns the quota used by a stored copy, or 0 if it doesn't exist.
func (st store) storedCost(file string) int64 {
	info, err := st.Lstat(file)
	if err != nil {
		return 0
	}
	return info.Size() + copyOverhead
}

// availableBytes returns the unused quota of the current session's set, which
// already occupies st.usedBytes. It can be negative.
func (st store) availableBytes() (int64, error) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(st.Dir, &fs); err != nil {
		return 0, err
	}

	free := int64(fs.Bavail) * int64(fs.Bsize)
	if st.fakeFreeBytes != nil {
		free = st.fakeFreeBytes()
	}
	return min(maxQuota, (free+st.usedBytes)/quotaDivisor) - st.usedBytes, nil
}

// checkQuota returns errQuotaExceeded if storing copies, which are encoded
// messages by queue ID, would take the set in dir over its quota.
func (st store) checkQuota(dir string, copies map[string][]byte) error {
	var growth int64
	for name, encoded := range copies {
		growth += max(0, quotaCost(encoded)-st.storedCost(path.Join(dir, name)))
	}

	available, err := st.availableBytes()
	if err == nil && !fitsQuota(growth, available) {
		return errQuotaExceeded
	}
	return err
}
