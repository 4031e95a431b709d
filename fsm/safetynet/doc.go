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
//   - Expiry. Expire removes mail once its hold time has passed and nothing
//     needs it anymore. Purge removes it early.
//
// Start with resubmit.go, which follows a request from start to finish, and
// expire.go. Throughout the package, a delivery is the arrival of one message
// in one mailbox.
//
// Functions that take a *tables.Tx run while a log entry is being applied, and
// must be deterministic. Those that take a tables.Tables only read the state.
// Deciding which database copy is active is left to package failover.
package safetynet
