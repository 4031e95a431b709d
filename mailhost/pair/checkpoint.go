package pair

import (
	"cmp"
	"encoding/json"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"mailraft/internal/files"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/home"
)

// checkpoint is what the service remembers about a mailbox, in a file of its own. Only by comparing the mailbox with
// its checkpoint can the service tell lost mail from new or deleted mail. A run is one "doveadm sync"; doc.go has the other words.
//
// Invariant: a checkpoint is never later than the truth. It is written after a run was verified, and before a marker or a
// mailbox is removed. So the service can be killed at any time, and a missing checkpoint only makes it more careful.
type checkpoint struct {
	mailboxState

	// These fields describe the last run that has succeeded.
	Activation uint64    // of the boundary
	Through    time.Time // the passive server has all that the active one had at this time; zero: unknown
	SyncState  string    // what "doveadm sync -s" has returned; empty: the next run compares everything
	// Folders has the status of the active server before the run, and that of the passive one after it. It is nil if there
	// was no run, or if the passive mailbox was archived since.
	Folders folders
	// Deleted and Removed have the status of each server's Expunged and RemovedFolder. Only tombstones that came there
	// later prove a deletion, because moving a message leaves one too.
	Deleted, Removed [2]folder
	Subscribed       string // the folders to which the user had subscribed before the run
	// Former has the name, the GUID and the last UIDNext of the folders that neither server has any more, the latest last.
	Former []folder

	// Fingerprints were taken before the last work on the mailbox. They are zero unless that has found nothing to do, because a
	// restored backup could bring back the fingerprints from before a push.
	//
	// Invariant: while both servers have these fingerprints, their mailboxes are equal, whichever is active.
	Fingerprints fingerprints
	Locations    [2]doveadm.Location
	MovedAt      time.Time // when the name was last found to lead to another mailbox than before

	// RemovingAt is when a push was last seen running that removes mail from the server RemovingOn. It is zero after a success.
	RemovingAt time.Time
	RemovingOn side

	// These fields show whether the active server has claimed the mailbox, that is, has raised its UIDs (marker.go).
	FirstActivation uint64 // in which the service has met the mailbox; users may have worked before it could raise UIDs
	Claimed         uint64 // the last activation in which the active server has raised the UIDs
	IsUnclaimed     bool   // the active server has used the mailbox, but has not raised its UIDs

	// A stray use is a login or a delivery on the passive server. Each causes a merge.
	StrayUses   int       // merges in a row, each less than an hour after the one before
	StrayUsedAt time.Time // of the last one

	// These fields concern a removed user (removed.go).
	Storage   [2]home.Storage
	LostAt    time.Time // when its job failed while the active server lacked most mailboxes; missing files prove no removal then
	Removal   *removal  // the user was removed, and the passive mailbox is not archived yet
	IsRemoved bool      // that mailbox was archived, and both servers have denied the name ever since

	// These fields count mail that has vanished from the active server (quarantine.go).
	Quarantined int // messages that the servers keep in quarantine until an administrator decides
	Accepted    int // messages that they still keep in quarantine after their loss was accepted

	// These fields decide when needless tombstones are destroyed (limit.go, tidy.go).
	Limited  [2]number // the UIDNext of each server's RemovedFolder when it was last limited to the quota
	Untidied number    // tombstones that have come into Expunged or RemovedFolder of the passive server since it was tidied
	Unpurged number    // bytes that were destroyed on the passive server since its last purge

	// RemovedWhileActive is the status of the passive server's RemovedFolder at the first job of the activation NotedIn. The
	// tombstones before that are from "doveadm expunge", and not from a run.
	RemovedWhileActive folder
	NotedIn            uint64

	// These fields concern the first copy (firstcopy.go).
	SeedSize   int64 // the bytes of the active mailbox at that time
	IsAdopted  bool  // the passive mailbox has no replica from before the installation, or that was brought up to date
	IsAdopting bool  // the run of adoptReplica has begun, and may have copied Expunged

	// These fields count the repairs of the passive mailbox (reseed.go).
	Reseeds    int       // number of mailboxes that were archived since the last decision of an administrator, and are not deleted yet
	ReseededAt time.Time // of the last reseed

	// These fields time the daily work.
	ReadAt    time.Time // when all messages were last opened
	ExpiredAt time.Time // when old removed mail was last deleted
}

// formerMax limits checkpoint.Former. A backup that has a folder beyond that needs an administrator.
const formerMax = 100

// rememberFormer updates Former from the present folders, before these replace Folders.
func (r *checkpoint) rememberFormer(now folders) {
	// Add all recorded folders first. Those that still exist are dropped again below.
	present := now.mapUIDNext()
	known := [2]map[string]folder{r.Folders[local].byGUID(), r.Folders[peer].byGUID()}
	for guid, next := range r.Folders.mapUIDNext() {
		r.Former = append(r.Former, folder{Name: cmp.Or(known[local][guid].Name, known[peer][guid].Name), GUID: guid, UIDNext: next})
	}

	// Keep only the folders that are gone, and only the latest of them.
	former := slices.DeleteFunc(r.Former, func(f folder) bool { return present[f.GUID] > 0 })
	r.Former = former[max(len(former)-formerMax, 0):]
}

// checkpointSuffix ends the name of the file with a checkpoint.
const checkpointSuffix = ".json"

// nameFile returns the name of a file about a mailbox.
func nameFile(user, suffix string) string { return url.PathEscape(user) + suffix }

// fileStore keeps the files of the service: the checkpoints, the last roles, and the declared folders.
type fileStore interface {
	read(name string) ([]byte, error)
	// write replaces a file in one step that survives a crash.
	write(name string, text []byte) error
	// remove succeeds also if the file is missing.
	remove(name string) error
}

// stateDir implements fileStore with a directory.
type stateDir string

func findStateDir(l dovecot.Layout) stateDir {
	return stateDir(filepath.Join(l.StateDir, "mailboxes"))
}

func (d stateDir) pathOf(name string) string { return filepath.Join(string(d), name) }

func (d stateDir) read(name string) ([]byte, error) { return os.ReadFile(d.pathOf(name)) }

func (d stateDir) write(name string, text []byte) error {
	return files.WriteFile(d.pathOf(name), text)
}

func (d stateDir) remove(name string) error { return os.RemoveAll(d.pathOf(name)) }

// load reads a file. It returns the zero value if the file is missing or damaged.
func load[T any](dir fileStore, name string) (value T) {
	text, _ := dir.read(name)
	if json.Unmarshal(text, &value) != nil {
		return *new(T)
	}
	return value
}

func store(dir fileStore, name string, value any) error {
	text, _ := json.Marshal(value) // numbers, strings and times cannot fail
	return dir.write(name, text)
}

func (a *account) save() error {
	return store(a.pair.files, nameFile(a.user, checkpointSuffix), a.checkpoint)
}
