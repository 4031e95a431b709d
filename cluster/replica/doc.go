// Package replica does quorum writes: it copies content to the other members of the cluster, and fetches content that is
// missing here. Content is too large for the Raft log, so it needs this way of its own to reach enough disks before the
// message is accepted.
//
// An Upload writes to the own disk and sends to the peers of its shard while the client is
// still sending. It succeeds when enough voters, including this member, have synced the whole
// content and confirmed its size and checksum. A peer that does not keep up is left out as
// long as the others are enough. If they are not, a member outside of the shard stands in.
// Pull fetches one content from any peer that has it.
//
// The package does not know about messages, log entries or Raft. Content that
// was uploaded but is never referenced by a log entry is removed elsewhere.
// DESIGN.md describes the protocol and why it is safe.
package replica
