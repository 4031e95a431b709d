// Package api defines the request and response types of mailraft's HTTP admin
// API, and provides a client for it. It's all that a program needs to monitor
// or manage a cluster, which the API calls a boundary. The server is in package
// admin.
//
// A cluster consists of members, which are mailraft processes that replicate
// their state through a Raft log. They accept mail over SMTP and deliver it to
// mailbox databases. A database is a group of mailboxes with copies on one or
// more mail servers, of which only the active copy receives mail. Members
// retain delivered mail in the Safety Net, so that after a failover they can
// resubmit (deliver again) whatever the newly active copy is missing.
//
// A message's primary server is the member that delivers it, and afterward
// keeps it in its Primary Safety Net. Its shadow server is a second member that
// stores it and takes over if the primary fails. A discard status tells the
// shadow that the message no longer needs to be delivered.
//
// A shard is a group of members that store the same mail. A member that's
// running low on a resource such as disk space is under back pressure, which
// first pauses manual resubmission and then stops it from accepting mail. See
// docs/reference/glossary.md for other terms.
//
// Start with [Client], which sends requests to a member and returns API errors
// as a [*Problem]. Most responses are a [List], a [One] or, if the request
// embeds [ChangeRequest], a [Change]. [Status] describes the health of the
// whole cluster, [Filter] selects messages, and [Moment] is an absolute or
// relative time.
//
// The JSON must remain backward compatible, so fields can be added but never
// removed. Comments on struct types and their fields are published as
// descriptions in docs/reference/openapi.json, and should make sense to readers
// who don't use Go.
package api
