// Package replica replicates message content between cluster members. Content
// is too large for the Raft log, so this package uses quorum writes to get it
// onto enough disks before a message is accepted.
//
// Each member runs one [Replica], and the other members are its peers. Its
// shard is the group of members that store the same mail as it does. Only
// voters, the members that vote in Raft elections, count toward a quorum.
//
// [Replica.Begin] starts an [Upload], which writes to the local disk and
// streams to the other members of the shard while the SMTP client is still
// sending. A member that has synced the content and confirmed its size and
// checksum is called a holder. The upload succeeds once enough voters,
// including this member, are holders. A slow peer is dropped from the upload if
// it can succeed without that peer. If too few of the shard's members are
// available, a member outside the shard stores the content instead, as a
// stand-in.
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
