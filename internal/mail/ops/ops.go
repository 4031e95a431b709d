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
	Resume  Op = "resume" // on a mailbox server, re-enables automatic activation without moving any databases
	Retry   Op = "retry"
)

// Operations on messages, recipients and resubmit requests.
const (
	Delete   Op = "delete" // used instead of Remove in log entries for messages
	Bounce   Op = "bounce"
	Redirect Op = "redirect"
	Purge    Op = "release"
	Forget   Op = "forget"
	Cancel   Op = "cancel"
	GiveUp   Op = "give-up"
)

// Operations on databases, database copies and mailbox servers.
const (
	Put               Op = "put" // add or replace; used in log entries
	CopyAdd           Op = "copy-add"
	CopySet           Op = "copy-set"
	CopyRemove        Op = "copy-remove"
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
	Boot     Op = "boot"
	Failback Op = "failback" // activate this server's designated copies, if they're ready
)

// Operations on members, clients and the cluster as a whole.
const (
	Drain         Op = "drain"
	Undrain       Op = "undrain"
	Lead          Op = "lead"
	Salvage       Op = "salvage"
	ConfirmLoss   Op = "confirm-loss"
	ConfirmTime   Op = "confirm-time"
	FinishUpgrade Op = "finish-upgrade"
	Join          Op = "join"
	Renew         Op = "renew"
)

// Steps in rotating the cluster's CA, in order.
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

// Object kinds.
const (
	Message   Object = "message"
	Recipient Object = "recipient"
	Queue     Object = "queue"
	Request   Object = "request"
	Domain    Object = "domain"
	Mailbox   Object = "mailbox"
	Group     Object = "group"
	NextHop   Object = "next-hop"
	Import    Object = "import"
	Database  Object = "database"
	Copy      Object = "copy"
	Boundary  Object = "boundary"
	Parameter Object = "parameter"
	Member    Object = "member"
	Client    Object = "client"
	Token     Object = "token"
	CA        Object = "ca"
)

// List formats names, such as operations or states, as a comma-separated list.
func List[Name ~string](names []Name) string {
	words := make([]string, len(names))
	for i, name := range names {
		words[i] = string(name)
	}
	return strings.Join(words, ", ")
}
