// Package replica replicates message content between cluster members. Content
// is too large for the Raft log, so this package uses quorum writes to get it
// onto enough disks before a message is accepted.
//
// Each member runs one [Replica]. [Replica.Begin] starts an [Upload], which
// writes to the local disk and streams to the other members of the shard while
// the SMTP client is still sending. The upload succeeds once enough voters,
// including this member, have synced the content and confirmed its size and
// checksum. These members are its holders. A slow peer is dropped if the upload
// can succeed without it, and if too few of the shard's members are available,
// a member outside the shard stands in.
//
// [Replica.Serve] handles the receiving side, and [Replica.Pull] fetches
// missing content from any peer that has it.
//
// The package knows nothing about messages, log entries or Raft, and doesn't
// clean up content that no log entry ends up referring to.
//
// Start with upload.go and close.go. DESIGN.md describes the protocol and
// explains why a successful upload is durable.
package replica
