package replication

import (
	"net/url"
	"os"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
	"mailraft/mailhost/userfiles"
)

// checkpoint is what the service remembers about a mailbox, in a file of its own. Only by comparing the mailbox with
// its checkpoint can the service tell lost mail from new or deleted mail. A run is one "doveadm sync"; doc.go has the other words.
//
// Invariant: a checkpoint is never later than the truth. It is written after a run was verified, and before a marker or a
// mailbox is removed. So the service can be killed at any time, and a missing checkpoint only makes it more careful.
//
// Any file may read the fields, but only the methods in record.go and state.go change them.
type checkpoint struct {
	mailboxState

	// These fields describe the last run that has succeeded.
	Activation uint64    `json:"Activation"` // of the boundary
	Through    time.Time `json:"Through"`    // the passive server has all that the active one had at this time; zero: unknown
	SyncState  string    `json:"SyncState"`  // what "doveadm sync -s" has returned; empty: the next run compares everything
	// Folders has the status of the active server before the run, and that of the passive one after it. It is nil if there
	// was no run, or if the passive mailbox was archived since.
	Folders folders `json:"Folders"`
	// Deleted and Removed have the status of each server's Expunged and RemovedFolder. Only tombstones that came there
	// later prove a deletion, because moving a message leaves one too.
	Deleted    [2]folder `json:"Deleted"`
	Removed    [2]folder `json:"Removed"`
	Subscribed string    `json:"Subscribed"` // the folders to which the user had subscribed before the run
	// Former has the name, the GUID and the last UIDNext of the folders that neither server has any more, the latest last.
	Former []folder `json:"Former"`

	// Fingerprints are zero unless the last job has found the mailboxes equal at its end (fingerprint.go).
	//
	// Invariant: while both servers have these fingerprints, their mailboxes are equal, whichever is active. Only a delivery that
	// the fingerprints show as under way can be missing.
	Fingerprints Fingerprints        `json:"Fingerprints"`
	Indexed      doveadm.Fingerprint `json:"Indexed"` // of the active server when it last indexed all mail (unindexed.go); zero: unknown
	Locations    [2]doveadm.Location `json:"Locations"`
	MovedAt      time.Time           `json:"MovedAt"` // when the name was last found to lead to another mailbox than before

	Unfinished unfinishedPush `json:"Unfinished"` // zero unless a push may have copied half of a move (unfinished.go)
	Merging    mergeAttempts  `json:"Merging"`    // zero unless a merge has been attempted since the last verified push

	HasStaleSubscriptions bool `json:"HasStaleSubscriptions"` // the last push couldn't replicate the folder subscriptions

	// These fields show whether the active server has claimed the mailbox, that is, has raised its UIDs (marker.go).
	// FirstActivation is the one in which the service first saw the mailbox; users may have worked before it could raise UIDs.
	FirstActivation uint64 `json:"FirstActivation"`
	Claimed         uint64 `json:"Claimed"`     // the last activation in which the active server has raised the UIDs
	IsUnclaimed     bool   `json:"IsUnclaimed"` // the active server has used the mailbox, but has not raised its UIDs

	// A stray use is a login or a delivery on the passive server. Each causes a merge.
	StrayUses   int       `json:"StrayUses"`   // merges in a row, each less than an hour after the one before
	StrayUsedAt time.Time `json:"StrayUsedAt"` // of the last one

	// These fields concern a removed user (removed.go).
	Storage [2]userfiles.Storage `json:"Storage"`
	// LostAt is when its job failed while the active server lacked most mailboxes; missing files prove no removal then.
	LostAt    time.Time `json:"LostAt"`
	Removal   *removal  `json:"Removal"`   // the user was removed, and the passive mailbox is not archived yet
	IsRemoved bool      `json:"IsRemoved"` // that mailbox was archived, and both servers have denied the name ever since

	// These fields count mail that has vanished from the active server (quarantine.go).
	Quarantined int `json:"Quarantined"` // messages that the servers keep in quarantine until an administrator decides
	Accepted    int `json:"Accepted"`    // messages that they still keep in quarantine after their loss was accepted

	// These fields decide when needless tombstones are destroyed (limit.go, tidy.go).
	Limited [2]number `json:"Limited"` // the UIDNext of each server's RemovedFolder when it was last limited to the quota
	// Untidied counts the tombstones that have come into Expunged or RemovedFolder of the passive server since it was tidied.
	Untidied number `json:"Untidied"`
	Unpurged number `json:"Unpurged"` // bytes that were destroyed on the passive server since its last purge

	// RemovedWhileActive is the status of the passive server's RemovedFolder at the first job of the activation NotedIn. The
	// tombstones before that are from "doveadm expunge", and not from a run.
	RemovedWhileActive folder `json:"RemovedWhileActive"`
	NotedIn            uint64 `json:"NotedIn"`

	// These fields concern the first copy (firstcopy.go).
	SeedSize   int64 `json:"SeedSize"`   // the bytes of the active mailbox at that time
	IsAdopted  bool  `json:"IsAdopted"`  // the passive mailbox has no replica from before the installation, or that was brought up to date
	IsAdopting bool  `json:"IsAdopting"` // the run of adoptReplica has begun, and may have copied Expunged

	// These fields count the repairs of the passive mailbox (reseed.go).
	// Reseeds counts the mailboxes that were archived since the last decision of an administrator, and are not deleted yet.
	Reseeds    int       `json:"Reseeds"`
	ReseededAt time.Time `json:"ReseededAt"` // of the last reseed

	// These fields time the daily work.
	ReadAt    time.Time `json:"ReadAt"`    // when all messages were last opened
	ExpiredAt time.Time `json:"ExpiredAt"` // when old removed mail was last deleted
}

// checkpointSuffix ends the name of the file with a checkpoint.
const checkpointSuffix = ".json"

func nameCheckpoint(user string) string { return url.PathEscape(user) + checkpointSuffix }

func loadCheckpoint(dir statedir.Files, user string) checkpoint {
	return statedir.Load[checkpoint](dir, nameCheckpoint(user))
}

// ListUsers returns the users who have a checkpoint in a directory.
func ListUsers(dir statedir.Dir) (users []string, err error) {
	entries, err := os.ReadDir(string(dir))
	for _, e := range entries {
		if name, isCheckpoint := strings.CutSuffix(e.Name(), checkpointSuffix); isCheckpoint {
			user, _ := url.PathUnescape(name) // nameCheckpoint has made it
			users = append(users, user)
		}
	}
	return users, err
}

// Forget deletes the checkpoint of a user, so that a later owner of the name begins anew.
func (s *Site) Forget(user string) error { return s.Files.Remove(nameCheckpoint(user)) }
