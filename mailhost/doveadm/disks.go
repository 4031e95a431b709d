package doveadm

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/mailhost/userfiles"
)

// Dovecot does not notice a disk that is not mounted. It creates empty mailboxes below the mount point, usually on the disk of the
// queues, and the mount hides them later. So each server remembers the mount points below which it has had mailboxes.
//
// /etc/fstab would not do, because a missing line there is a usual cause. Neither would a look at the files, because an old copy of
// the mail is often left below the mount point.

// DisksFile is the file in our state directory that has a server's Disks. An administrator deletes it to give up a disk.
const DisksFile = "disks.json"

// Disks is what a server remembers about the disks of its mailboxes. A Surveyor writes it.
type Disks struct {
	Mailboxes int            `json:"Mailboxes"` // the number of mailboxes whose location is known
	Mounts    map[string]int `json:"Mounts"`    // the number of these mailboxes below each mount point
	Loss      MassLoss       `json:"Loss"`
}

// MassLoss says that the active server lacks most of its mailboxes, although no known disk is missing. It is usually zero.
type MassLoss struct {
	Dir   string    `json:"Dir"`   // the mailboxes were below this directory
	Since time.Time `json:"Since"` // they were still complete at this time
}

// ReadDisks returns the zero value if the file is missing or corrupt.
func ReadDisks(stateDir string) Disks { return readJSON[Disks](filepath.Join(stateDir, DisksFile)) }

// ListUnmounted returns the mount points whose disk is missing now, sorted. A broken disk can block it.
func (d Disks) ListUnmounted() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(d.Mounts)), userfiles.IsMountPoint)
}

// listParents returns the directories above a mailbox. It leaves out those of the user, who could mount and unmount there.
func (l Location) listParents() (parents []string) {
	for _, own := range []string{l.Home, userfiles.TrimInbox(l.Mail), userfiles.TrimInbox(l.Index)} {
		for dir := filepath.Dir(own); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if !IsInside(dir, l.Home) && !slices.Contains(parents, dir) {
				parents = append(parents, dir)
			}
		}
	}
	return parents
}

// FindMount returns the first of some mount points below which the mailbox has files, or "".
func (l Location) FindMount(mounts []string) string {
	for _, dir := range mounts {
		if IsInside(l.Home, dir) || IsInside(l.Mail, dir) || IsInside(l.Index, dir) {
			return dir
		}
	}
	return ""
}

// IsInside reports whether a path is a directory, or lies below it. It returns false if dir is empty.
func IsInside(path, dir string) bool {
	return dir != "" && strings.HasPrefix(filepath.Clean(path)+"/", strings.TrimSuffix(filepath.Clean(dir), "/")+"/")
}
