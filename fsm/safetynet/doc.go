// Package safetynet implements the state machine commands for the Safety Net,
// which retains delivered mail so that it can be delivered again (resubmitted)
// if a mailbox server loses it.
//
// The package has two jobs:
//
//   - Resubmission. A resubmit request (tables.Request) is created by an
//     administrator, or by an activation, which makes another copy of a mailbox
//     database the active one. Advance processes the request in batches, a Plan
//     is a dry run of it, and a Shortfall describes the mail that an activation
//     failed to restore.
//   - Expiry. Expire removes mail once its hold time (safety-net-hold-time) has
//     passed and nothing needs it anymore. Purge removes it early.
//
// Start with resubmit.go, which follows a request from start to finish, and
// expire.go. Deciding which database copy is active is left to package
// failover.
//
// A request scans the deliveries in [Start, End). Times are in milliseconds, so
// an End of t+1 includes t. nextDeliveries moves the request's Cursor, and sets
// Scanned at the end. For each message found, a decider returns a choice: which
// deliveries to repeat, and which member sends them (the source). Advance
// carries out the choice, while a dry run only counts it. Deliveries that need
// an unavailable member are set aside, and counted in the request's Waiting
// list.
//
// Functions that take a *tables.Tx run while a log entry is being applied, and
// must be deterministic. Changes to a tables.RequestEdit are saved
// automatically at the end of the entry. Functions that take a tables.Tables
// only read the state.
//
// # Terms
//
//   - A delivery is the arrival of one message in one mailbox. It's recorded in
//     a tables.Recipient, whose Done field is the delivery time, and is
//     identified by its index in the message's Recipients.
//   - A message's primary server is the cluster member that delivered it, and
//     keeps it in its Primary Safety Net. Its shadow server is a second member,
//     which keeps it in its Shadow Safety Net in case the primary server fails.
//   - A resubmission is a new message that a request creates to repeat
//     deliveries. Its origin is the message that was originally accepted.
//   - An activation's request has a nonzero Activation. It's automatic, as is
//     the request after a remount, whose missing mail is tracked in the same
//     way. A helpdesk request has OwnMail set, and may only reach one mailbox.
//   - A shadow request is a child request (Parent != 0) that counts the mail
//     sent on behalf of one unavailable member. Its parent, or root, does all
//     the work.
//   - A gap is a period for which a request can't resubmit all the mail,
//     because some of it has expired, been purged or been lost.
//   - An exempt delivery isn't resubmitted, because the activated copy has it
//     even allowing for a safety margin. A replicated one is known to be there
//     without that margin. It may be resubmitted, but a failure causes no
//     warning.
//   - Unrestored mail is mail that an activation's request failed to redeliver,
//     so users may be missing it.
//   - Mail can outlast its hold time by being pinned or retained. A whole
//     message is pinned while an open request needs it. A single delivery is
//     retained if it's unrestored or its database has had an outage.
package safetynet
