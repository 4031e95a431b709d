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
// expire.go. These terms are used throughout the package:
//
//   - A delivery is the arrival of one message in one mailbox. It's recorded in
//     a tables.Recipient, whose Done field is the delivery time.
//   - A message's primary server is the cluster member that delivered it, and
//     keeps it in its Primary Safety Net. Its shadow server is a second member,
//     which keeps it in its Shadow Safety Net in case the primary server fails.
//   - A resubmission is a new message that a request creates to repeat
//     deliveries.
//   - A shadow request is a child request (Parent != 0) that counts the mail
//     sent on behalf of one unavailable member. Its parent does all the work.
//   - A gap is a period for which a request can't resubmit all the mail,
//     because some of it has expired, been purged or been lost.
//
// Functions that take a *tables.Tx run while a log entry is being applied, and
// must be deterministic. Those that take a tables.Tables only read the state.
// Deciding which database copy is active is left to package failover.
package safetynet
