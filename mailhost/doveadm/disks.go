package doveadm

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/mailhost/userfiles"
)

// This file detects missing mail disks. If a disk isn't mounted, Dovecot just
// creates empty mailboxes under the mount point. They usually end up on the
// disk that holds the mail queues, and are hidden once the real disk is mounted
// again. To catch this, each server records the mount points under which it has
// seen mailboxes, and checks that they're still mounted.
//
// We can't rely on /etc/fstab, because a missing entry there is a common reason
// for an unmounted disk. Nor can we check for mail files, because an old copy
// of the mail is often left underneath the mount point.

// DisksFile is the file in mailraft's state directory that stores Disks. An
// admin deletes it to stop mailraft from expecting a decommissioned disk.
const DisksFile = "disks.json"

// Disks records which disks hold a server's mailboxes. It's kept up to date by
// a Surveyor.
type Disks struct {
	Mailboxes int            `json:"Mailboxes"` // number of mailboxes with a known location
	Mounts    map[string]int `json:"Mounts"`    // number of mailboxes under each mount point
	Loss      MassLoss       `json:"Loss"`
}

// MassLoss describes the disappearance of most of the active server's mailboxes
// while no known disk is missing, for example because an empty disk was
// mounted. The replication service detects it, and it's saved in DisksFile for
// the watchdog to report. The zero value means there is no such loss.
type MassLoss struct {
	Dir   string    `json:"Dir"`   // common parent directory of the lost mailboxes
	Since time.Time `json:"Since"` // when they were last known to be intact
}

// ReadDisks reads DisksFile from stateDir. It returns the zero value if the
// file is missing or corrupt.
func ReadDisks(stateDir string) Disks { return readJSON[Disks](filepath.Join(stateDir, DisksFile)) }

// ListUnmounted returns the recorded mount points that aren't currently
// mounted, in sorted order. It can block on a failing disk.
func (d Disks) ListUnmounted() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(d.Mounts)), userfiles.IsMountPoint)
}

// listParents returns the ancestors of the mailbox's directories, other than
// "/". These are the places where its disk could be mounted. The home directory
// and anything inside it are omitted, because the user could mount and unmount
// filesystems there.
func (l Location) listParents() (parents []string) {
	// l.Mail and l.Index belong to INBOX.
	for _, root := range []string{l.Home, userfiles.MailboxRoot(l.Mail), userfiles.MailboxRoot(l.Index)} {
		for dir := filepath.Dir(root); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if !IsInside(dir, l.Home) && !slices.Contains(parents, dir) {
				parents = append(parents, dir)
			}
		}
	}
	return parents
}

// FindContainingMount returns the first of mounts that contains any of the mailbox's
// directories, or "" if none does.
func (l Location) FindContainingMount(mounts []string) string {
	for _, dir := range mounts {
		if IsInside(l.Home, dir) || IsInside(l.Mail, dir) || IsInside(l.Index, dir) {
			return dir
		}
	}
	return ""
}

// IsInside reports whether path is dir or lies under it, comparing them
// lexically. It returns false if dir is empty.
func IsInside(path, dir string) bool {
	return dir != "" && strings.HasPrefix(filepath.Clean(path)+"/", strings.TrimSuffix(filepath.Clean(dir), "/")+"/")
}
