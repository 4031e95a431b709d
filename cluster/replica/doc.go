// Package replica replicates message content between cluster members. Content
// is too large for the Raft log, so this package uses quorum writes to get it
// onto enough disks before a message is accepted.
//
// Each member runs one [Replica], and the other members are its peers. Its
// shard is the group of members that store the same mail as it does. Only
// voters, the members that vote in Raft elections, count toward a quorum. A
// witness is a voter that belongs to no shard.
//
// [Replica.Begin] starts an [Upload], which writes to the local disk and
// streams to the other members of the shard while the SMTP client is still
// sending. A member that has synced the content and confirmed its size and
// checksum is called a holder. The upload succeeds once enough voters,
// including this member, are holders. [Config] supplies the rules for how many
// (MinHolders) and which ones (Acceptable). A slow peer is dropped from the
// upload if it can succeed without that peer. If too few of the shard's members
// are available, a member outside the shard stores the content instead, as a
// stand-in.
//
// [Replica.Serve] handles the receiving side, and [Replica.Pull] fetches
// missing content from any peer that has it.
//
// The package knows nothing about messages, log entries or Raft, and doesn't
// clean up content that no log entry ends up referring to. It only passes along
// each content's NotAfter, the deadline for accepting its message, after which
// unreferenced content can be deleted.
//
// Start with upload.go and close.go. DESIGN.md describes the protocol and
// explains why a successful upload is durable.
//
// # Connections
//
// Three types make up the sending side:
//
//   - A peerLink manages our outgoing connections to one peer, and lasts as
//     long as that peer is a member. It keeps one session open, redialing when
//     necessary, and has a separate pool of connections for pulls.
//   - A session is the connection that all uploads to that peer share. It has a
//     send queue, and is nil while the peer is disconnected.
//   - A target is one upload's state for one peer. It's tied to a single
//     session, so if that ends, the content has to be resent from the start.
//
// Data travels in frames, which are held in reference-counted buffers. A send
// queue takes its own reference, so the caller still releases a buffer after
// queueing it.
package replica
