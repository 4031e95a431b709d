// Package recovery implements backups and disaster recovery:
//
//   - [Saver] writes a backup, and [Restore] creates a new cluster from one.
//   - [Recover] restarts a cluster from one surviving member after the majority
//     has been lost.
//   - [Salvage] rescues undelivered messages from an abandoned data directory
//     and sends them to a running cluster.
//
// Saver runs inside a member. The others work directly on a data directory,
// which must not be in use.
package recovery
