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
//
// Recover and Restore have no quorum to commit anything, so they append entries
// directly to the Raft log. These start a new term, with a random nonce that
// tells it apart from a term with the same number in any surviving part of the
// old cluster.
//
// The cluster-wide row of the replicated state is a tables.Boundary. Its
// Boundary field is the cluster's ID, and its Generation goes up with each
// recovery. Message content is stored separately from the log and state, so a
// directory can have a message without its content, or the reverse.
package recovery
