package queuemirror

import (
	"crypto/sha256"
	"errors"
	"path"
	"syscall"
)

// This file keeps a flood in one Postfix from filling the disk of the other server. The room is the number of bytes that further
// copies may take. The receiver measures and enforces it. The sender only uses the number to avoid calls that would be refused.

const (
	// The copies of a spool may take a quarter of the bytes that would be free without them, up to bytesMax.
	roomShare = 4
	bytesMax  = 4 << 30

	blockBytes = 4096 // is added to each copy, for its inode and its last block
)

var errRoomExceeded = errors.New("the queue mirror would use too much disk space on the other server")

// isWithinRoom reports whether the copies may grow by some bytes. The room is negative if other files have filled the disk.
// A copy that does not grow is replaced even then, so that finished recipients get no duplicates.
func isWithinRoom(growth, room int64) bool { return growth <= max(0, room) }

// measureCopy returns the room that an encoded message takes.
func measureCopy(encoded []byte) int64 { return sha256.Size + int64(len(encoded)) + blockBytes }

// measureStored returns the room that a stored copy takes, or zero if there is none.
func (st store) measureStored(file string) int64 {
	info, err := st.Lstat(file)
	if err != nil {
		return 0
	}
	return info.Size() + blockBytes
}

// measureRoom returns the room of the present session.
func (st store) measureRoom() (int64, error) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(st.Dir, &fs); err != nil {
		return 0, err
	}

	free := int64(fs.Bavail) * int64(fs.Bsize)
	if st.pretendFree != nil {
		free = st.pretendFree()
	}
	return min(bytesMax, (free+st.usedBytes)/roomShare) - st.usedBytes, nil
}

// checkRoom returns errRoomExceeded if the set in a directory has no room for some encoded messages.
func (st store) checkRoom(dir string, copies map[string][]byte) error {
	var growth int64
	for name, encoded := range copies {
		growth += max(0, measureCopy(encoded)-st.measureStored(path.Join(dir, name)))
	}

	room, err := st.measureRoom()
	if err == nil && !isWithinRoom(growth, room) {
		return errRoomExceeded
	}
	return err
}
