// Package ops names the operations with which administrators change a boundary, and the kinds of
// objects that they change. Commands, the API, log entries and events all use these names.
//
// The values are stored and are part of the API: never change them.
package ops

import "strings"

// Op is an operation on an object.
type Op string

// Operations on several kinds of objects.
const (
	Add     Op = "add"
	Set     Op = "set"
	Remove  Op = "remove"
	Suspend Op = "suspend"
	Resume  Op = "resume" // for a mailbox server: only allow the automatic activation of its copies again
	Retry   Op = "retry"
)

// Operations on messages, recipients and resubmit requests.
const (
	Delete   Op = "delete" // the name of Remove in log entries about messages
	Bounce   Op = "bounce"
	Redirect Op = "redirect"
	Purge    Op = "release"
	Forget   Op = "forget"
	Cancel   Op = "cancel"
	GiveUp   Op = "give-up"
)

// Operations on databases, their copies, and mailbox servers.
const (
	Put               Op = "put" // in the log: add or replace
	CopyAdd           Op = "copy-add"
	CopySet           Op = "copy-set"
	CopyRemove        Op = "copy-remove"
	Report            Op = "report"
	Activate          Op = "activate"
	CatchUp           Op = "catch-up"   // ask the service of a Dovecot pair to copy its backlog before a switchover
	Switchover        Op = "switchover" // ask the service of a Dovecot pair to prepare a planned activation
	SuspendActivation Op = "suspend-activation"
	ResumeActivation  Op = "resume-activation"
	Vacate            Op = "vacate" // activate copies on other servers, and none on this server until the databases return
	Return            Op = "return" // undo Vacate: activate the copies on this server again
)

// Operations that a mailbox server asks for around its own reboot, in this order.
const (
	Shutdown Op = "shutdown" // no copy on this server may be activated until its boot
	Handover Op = "handover" // activate copies on other servers if these are ready
	Boot     Op = "boot"
	Failback Op = "failback" // activate the designated copies on this server if these are ready
)

// Operations on members, clients and the boundary.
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

// The steps that replace the CA of the boundary.
const (
	Rotate Op = "rotate"
	Use    Op = "use"
	Finish Op = "finish"
)

// The actions of objects that a request does not change.
const (
	Skip Op = "skip" // the operation does not apply to the object
	None Op = "none" // the object is already as it should be
)

// Object is a kind of object.
type Object string

// The kinds of objects.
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

// List returns names, such as operations or states, separated by commas.
func List[Name ~string](names []Name) string {
	words := make([]string, len(names))
	for i, name := range names {
		words[i] = string(name)
	}
	return strings.Join(words, ", ")
}
