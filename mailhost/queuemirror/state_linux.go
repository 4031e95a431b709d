package queuemirror

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// readState returns f's inode metadata. It uses statx(2) to get the birth time.
func readState(f *os.File) (fileState, error) {
	var x unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &x); err != nil {
		return fileState{}, err
	}

	changed := time.Unix(x.Ctime.Sec, int64(x.Ctime.Nsec))
	s := fileState{Identity: Identity{Size: int64(x.Size)}, changed: changed, mode: x.Mode, uid: int(x.Uid)}
	if x.Mask&unix.STATX_BTIME != 0 {
		s.Born = time.Unix(x.Btime.Sec, int64(x.Btime.Nsec)).UnixNano()
	}
	return s, nil
}
