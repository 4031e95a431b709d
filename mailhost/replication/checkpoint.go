package replication

import (
	"errors"
	"net/url"
	"os"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
	"mailraft/mailhost/userfiles"
)

// checkpoint is the persistent replication state of one mailbox, stored in its
// own JSON file. Comparing the mailbox with its checkpoint is the only way to
// tell lost mail from new or deleted mail.
//
// A checkpoint never claims more than has actually happened, so a push is only
// recorded once it has been verified. The checkpoint is also saved before we
// remove a mailbox or its UID bump marker, since it's then the only record of
// what they showed. The process can therefore be killed at any time, and a
// missing checkpoint only makes replication more conservative.
//
// Two-element arrays are indexed by Side. Only the methods in record.go and
// state.go may modify the fields. The JSON names are the file format, so don't
// change them to match the Go names.
type checkpoint struct {
	// Whether the mailbox is suspended, damaged, or due for a merge (see state.go).
	mailboxState

	// State as of the last verified push.
	PushActivation uint64    `json:"Activation"` // activation in which the push ran; 0 if there has never been one
	Through        time.Time `json:"Through"`    // the passive mailbox is in sync as of this time; zero if unknown
	SyncState      string    `json:"SyncState"`  // output of "doveadm sync -s"; if empty, the next sync compares everything
	// Folders holds the active server's status from before the push and the
	// passive server's from after it. Both are nil if there hasn't been a push,
	// or if the passive mailbox has since been archived.
	Folders statusBySide `json:"Folders"`
	// ExpungedStatus and RemovedStatus hold the counters of each server's two
	// tombstone folders, Expunged and RemovedFolder. Only a tombstone added
	// since then proves that a missing message was deleted. An older one may
	// just mean that the message was once moved between folders. The active
	// server's ExpungedStatus isn't advanced while a deletion is in progress,
	// so it can be older than Folders.
	ExpungedStatus [2]folder `json:"Deleted"`
	RemovedStatus  [2]folder `json:"Removed"`
	Subscribed     string    `json:"Subscribed"` // folder subscriptions before the push, for detecting changes
	// FormerFolders lists folders that no longer exist on either server,
	// oldest first, so that we can recognize them if a restored backup brings
	// them back. Only Name, GUID and the last UIDNext are set.
	FormerFolders []folder `json:"Former"`

	// Fingerprints is zero unless the mailboxes were equal at the end of the
	// last job (see fingerprint.go). They remain equal while both servers have
	// these fingerprints, whichever is active, unless Fingerprints.IsDelivering
	// is set. A delivery in progress can store a message without changing them.
	Fingerprints Fingerprints `json:"Fingerprints"`
	// Indexed is the active server's fingerprint from when we last made Dovecot
	// index all delivered mail (see unindexed.go), or zero if unknown.
	Indexed doveadm.Fingerprint `json:"Indexed"`
	// Locations holds the mailbox's directories, from which the fingerprints are taken.
	Locations [2]doveadm.Location `json:"Locations"`
	// MovedAt is when we last found the username pointing to a different
	// mailbox, as when an alias is reassigned. The scheduler uses it to decide
	// how much of the name's mail a failover must resubmit.
	MovedAt time.Time `json:"MovedAt"`
	// AliasOf is the name under which the mailbox is replicated, if it isn't
	// this one (see alias.go).
	AliasOf string `json:"AliasOf"`

	// UnfinishedPush is nonzero if a push may have removed a moved message from its
	// old folder without adding it to the new one (see unfinished.go).
	UnfinishedPush unfinishedPush `json:"Unfinished"`
	MergeAttempts  mergeAttempts  `json:"Merging"` // since the last verified push; see merge_guard.go

	HasStaleSubscriptions bool `json:"HasStaleSubscriptions"` // the last push couldn't replicate the folder subscriptions
	// HasStaleQuota marks the servers whose quota usage must be recalculated (see quota.go).
	HasStaleQuota [2]bool `json:"HasStaleQuota"`

	// UID bump tracking (see marker.go). FirstActivation is the activation of
	// the mailbox's first job. A delivery in that activation doesn't imply a
	// bump, because it may have arrived before the server was set up to bump
	// UIDs.
	FirstActivation uint64 `json:"FirstActivation"`
	BumpedIn        uint64 `json:"Claimed"` // latest activation in which the active server bumped the UIDs
	// IsBumpMissing means that the active mailbox was used without a UID bump.
	// Jobs recheck and report this until it's fixed.
	IsBumpMissing bool `json:"IsUnclaimed"`
	// Bumped holds a server's status just after a UID bump that we haven't
	// pushed, and is otherwise nil (see postponeComparison).
	Bumped statusBySide `json:"Bumped"`
	// IsPushDue means that a job has found work to do, and no push has been
	// verified since.
	IsPushDue bool `json:"IsPushDue"`

	// A stray use is a login or delivery on the passive server. Each one
	// triggers a merge, and more than maxStrayUses in a row suspend the
	// mailbox.
	StrayUses   int       `json:"StrayUses"`   // consecutive stray uses, at most an hour apart
	StrayUsedAt time.Time `json:"StrayUsedAt"` // time of the latest one

	// Handling of removed users (see removed.go). Storage holds the mailbox's
	// directories and their owner, which Dovecot can't tell us once the user is
	// gone.
	Storage [2]userfiles.Storage `json:"Storage"`
	// MassLossAt is when a job failed while the active server was missing most
	// of its mailboxes. It's cleared once this mailbox's files are back. Until
	// then, missing files don't prove that the user was removed.
	MassLossAt time.Time `json:"LostAt"`
	Removal    *removal  `json:"Removal"`   // set if the user was removed but the passive mailbox isn't archived yet
	IsRemoved  bool      `json:"IsRemoved"` // the mailbox was archived, and the user has been unknown on both servers since

	// Counts of messages that vanished from the active server (see quarantine.go).
	Quarantined    int `json:"Quarantined"` // awaiting an administrator's decision
	AcceptedLosses int `json:"Accepted"`    // still retained after the loss was accepted

	// The latest run of disappearances from shared folders (see expected.go).
	Vanished   []string  `json:"Vanished"` // GUIDs of its first smallLoss+1 messages
	VanishedAt time.Time `json:"VanishedAt"`

	// Inventory lets us notice that both servers have lost the mail (see wipe.go).
	Inventory inventory `json:"Inventory"`

	// State of the guard (see guard.go and ledger.go).
	Watches   [2]removalWatch `json:"Watches"`
	AuditedAt time.Time       `json:"AuditedAt"` // start of the job that ran the last audit

	// Scheduling of tombstone cleanup (see limit.go and tidy.go).
	TrimmedUIDNext [2]number `json:"Limited"` // each RemovedFolder's UIDNext when it was last trimmed to the quota
	// Untidied counts the passive server's tombstones that may be redundant.
	// Once there are enough, dropOldTombstones examines them and resets the
	// count to those it had to put off destroying.
	Untidied number `json:"Untidied"`
	Unpurged number `json:"Unpurged"` // bytes deleted on the passive server since "doveadm purge" last reclaimed space

	// RemovedWhileActive holds the counters of the passive server's
	// RemovedFolder as of the first job in activation RecordedIn. Tombstones
	// added later come from our syncs. Earlier ones are treated as an
	// administrator's deletions ("doveadm expunge") from when that server was
	// active, which a merge may replicate.
	RemovedWhileActive folder `json:"RemovedWhileActive"`
	RecordedIn         uint64 `json:"NotedIn"`

	// Initial sync (see initialsync.go). If the passive server already has a
	// replica that predates mailraft, we "adopt" it by bringing it up to date.
	// Such a replica is recognized by its lack of an Expunged folder.
	SeedSize   int64 `json:"SeedSize"`   // bytes in the active mailbox at its initial sync, for reporting progress
	IsAdopted  bool  `json:"IsAdopted"`  // adoption has finished or wasn't needed
	IsAdopting bool  `json:"IsAdopting"` // adoption has started, so the replica may have gained an Expunged folder

	// Reseeds counts reseeds toward maxReseeds (see reseed.go). It's reset when
	// their archives are deleted, or when an administrator decides how to lift
	// a suspension.
	Reseeds    int       `json:"Reseeds"`
	ReseededAt time.Time `json:"ReseededAt"` // time of the latest reseed

	ScannedAt time.Time `json:"ReadAt"` // when all message files were last checked
	// ExpiredAt is when expired archives and accepted losses were last deleted.
	ExpiredAt time.Time `json:"ExpiredAt"`
}

const checkpointSuffix = ".json"

func checkpointFileName(user string) string { return url.PathEscape(user) + checkpointSuffix }

// loadCheckpoint returns the zero checkpoint if the file is missing or corrupt.
func loadCheckpoint(dir statedir.Files, user string) checkpoint {
	return statedir.Load[checkpoint](dir, checkpointFileName(user))
}

// ListUsers returns the users who have a checkpoint in dir.
func ListUsers(dir statedir.Dir) (users []string, err error) {
	entries, err := os.ReadDir(string(dir))
	for _, e := range entries {
		if name, isCheckpoint := strings.CutSuffix(e.Name(), checkpointSuffix); isCheckpoint {
			user, _ := url.PathUnescape(name) // can't fail for a name from checkpointFileName
			users = append(users, user)
		}
	}
	return users, err
}

// Forget deletes a user's checkpoint and ledger, so that the next owner of the
// username starts from scratch.
func (s *Site) Forget(user string) error {
	return errors.Join(s.Files.Remove(checkpointFileName(user)), s.Files.Remove(ledgerFileName(user)))
}
