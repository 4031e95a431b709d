// Package replica copies content, the bytes of a message, to the other members of the
// cluster, and fetches content that is missing here. Content is too large for the Raft log,
// so it needs this way of its own to reach a majority before the message is accepted.
//
// An Upload writes to the own disk and sends to all peers while the client is
// still sending. It succeeds when a majority of the voters, including this
// member, has synced the whole content and confirmed its size and checksum. A
// peer that does not keep up is left out as long as the others are a majority.
// Pull fetches one content from any peer that has it.
//
// The package does not know about messages, log entries or Raft. Content that
// was uploaded but is never referenced by a log entry is removed elsewhere.
// DESIGN.md describes the protocol and why it is safe.
package replica
