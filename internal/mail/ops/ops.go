// Package ops defines the names of administrative operations ([Op]) and of the
// kinds of object they apply to ([Object]). The CLI, the API, log entries and
// events all share these names.
//
// The string values are persisted and are part of the API, so they must never
// change.
package ops

import "strings"

// Op is an administrative operation.
type Op string

// Operations that apply to several kinds of object.
const (
	Add     Op = "add"
	Set     Op = "set"
	Remove  Op = "remove"
	Suspend Op = "suspend"
	Resume  Op = "resume" // for a mailbox server, allows failovers to it again without moving any databases
	Retry   Op = "retry"
)

// Operations on messages, recipients and resubmit requests.
const (
	Delete   Op = "delete" // used instead of Remove in log entries for messages
	Bounce   Op = "bounce"
	Redirect Op = "redirect"
	// Purge removes a delivered message from the Safety Net early.
	Purge Op = "purge"
	// FlushCache drops the cached result of verifying a recipient.
	FlushCache Op = "flush-cache"
	Cancel     Op = "cancel"
	// GiveUp declares a message lost because only a member that's being removed
	// had its content.
	GiveUp Op = "give-up"
)

// Operations on mailbox databases, their copies and mailbox servers. A pair is
// two servers whose mailboxes are kept in sync by mailraft's own replication
// service.
const (
	Apply      Op = "apply" // put a version of the settings file in force
	Put        Op = "put"   // add or replace; used in log entries
	CopyAdd    Op = "copy-add"
	CopySet    Op = "copy-set"
	CopyRemove Op = "copy-remove"
	// Report records how far replication to a copy has progressed.
	Report            Op = "report"
	Activate          Op = "activate"
	CatchUp           Op = "catch-up"   // have a pair's replication service sync its backlog before a switchover
	Switchover        Op = "switchover" // have a pair's replication service prepare a planned activation
	SuspendActivation Op = "suspend-activation"
	ResumeActivation  Op = "resume-activation"
	Vacate            Op = "vacate" // move databases off this server and keep them off until they're returned
	Return            Op = "return" // undo Vacate by reactivating this server's copies
)

// Operations that a mailbox server requests as it reboots, in order.
const (
	Shutdown Op = "shutdown" // block activation of this server's copies until it boots
	Handover Op = "handover" // activate copies on other servers, if they're ready
	// Boot records that the server is back.
	Boot     Op = "boot"
	Failback Op = "failback" // move back the databases that belong on this server, if its copies are ready
)

// Operations on the cluster's members, its clients and the cluster as a whole.
const (
	// Drain takes a member out of service, and Undrain puts it back.
	Drain   Op = "drain"
	Undrain Op = "undrain"
	// Lead makes a member the Raft leader.
	Lead Op = "lead"
	// Salvage recovers mail from an old data directory.
	Salvage Op = "salvage"
	// Readmit lets a removed member's name be used with the join secret again.
	Readmit Op = "readmit"
	Revoke  Op = "revoke"
	// ConfirmLoss clears the warning that mail may be missing because members
	// were rolled back to older disks, or because it was neither relayed nor returned.
	ConfirmLoss Op = "confirm-loss"
	// ConfirmTime accepts a forward jump in the members' clocks.
	ConfirmTime   Op = "confirm-time"
	FinishUpgrade Op = "finish-upgrade"
	// Join and Renew issue a host's first certificate and its replacements.
	Join  Op = "join"
	Renew Op = "renew"
)

// Steps in rotating the cluster's certificate authority (CA), in order. Rotate
// makes hosts trust the new CA, Use starts signing certificates with it, and
// Finish stops trusting the old one.
const (
	Rotate Op = "rotate"
	Use    Op = "use"
	Finish Op = "finish"
)

// Actions reported for objects that a request leaves unchanged.
const (
	Skip Op = "skip" // the operation doesn't apply to the object
	None Op = "none" // the object is already in the requested state
)

// Object is a kind of object that operations apply to.
type Object string

// Object kinds. Request is a resubmit request, Import is an import of addresses
// from another system, Copy is a database copy, and Boundary is the cluster
// itself.
const (
	Message     Object = "message"
	Recipient   Object = "recipient"
	Queue       Object = "queue"
	Request     Object = "request"
	Domain      Object = "domain"
	Mailbox     Object = "mailbox"
	Group       Object = "group"
	NextHop     Object = "next-hop"
	Application Object = "application"
	Import      Object = "import"
	Database    Object = "database"
	Copy        Object = "copy"
	Boundary    Object = "boundary"
	Parameter   Object = "parameter"
	Member      Object = "member"
	Client      Object = "client"
	Token       Object = "token"
	CA          Object = "ca"

	SettingsFile Object = "settings-file" // a version of the members' settings file, named by the start of its SHA-256
	JoinSecret   Object = "join-secret"   // named by its fingerprint
)

// List formats names, such as operations or states, as a comma-separated list.
func List[Name ~string](names []Name) string {
	words := make([]string, len(names))
	for i, name := range names {
		words[i] = string(name)
	}
	return strings.Join(words, ", ")
}
