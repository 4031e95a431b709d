// Package queue implements the part of the replicated state machine that tracks
// a message from acceptance until every recipient has a final result. It also
// assigns each message a primary server (its owner), which delivers it, and a
// shadow server, which takes over if the primary server fails. The members that
// have its content on disk are its holders. A zero member ID means none.
//
// Most exported functions apply one kind of log entry from package command to a
// [tables.Tx]. Every member runs them, so they must be deterministic, and large
// jobs are spread over several entries. See fsm/DESIGN.md for the full rules.
//
// A handler loads a message with OpenMessage, which returns nil if it no longer
// exists, and writes it back with Save. Helpers that are passed a message
// normally leave saving it to their caller. Resubmit requests are different:
// changes made through EditRequest are saved automatically.
//
// A message is active while it has pending recipients or groups to expand.
// After that it's finished, and is kept in the Safety Net in case it needs to
// be delivered again. Three kinds of message are created from another:
//
//   - A resubmission redelivers mail from the Safety Net. Package safetynet
//     creates it. Its Request field is nonzero, and Origin is the original
//     message.
//   - A DSN (delivery status notification), such as a bounce, has Origin but no
//     Request. Like a client's message, it's first admitted, meaning checked
//     without changing the state, and then created.
//   - A piece carries some of the recipients of a large group. Parent is set.
//
// Start reading at [Accept] and [Report]. The files cover:
//
//   - accept.go, submission.go: accepting a message exactly once
//   - shadow.go: choosing the shadow server
//   - expand.go: expanding large groups
//   - report.go: recording delivery outcomes
//   - dsn.go: success, delay and expansion notifications
//   - poison.go: suspending messages that crash members
//   - reroute.go: updating destinations when the recipient directory changes
//   - operator.go, bounce.go, redirect.go: administrative changes to queued
//     mail
//   - takeover.go, protect.go: reassigning messages after a member fails
//   - drain.go, holders.go: moving mail off a draining or removed member
//   - lostcontent.go: handling content that no member has
//   - salvage.go: recovering undelivered mail from an old disk
//   - resubmission.go: updating resubmit requests as their mail is delivered
package queue
