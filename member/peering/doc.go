// Package peering protects a cluster from members whose disks have been rolled
// back or cloned. It decides which members this one talks to, whether it can
// vote, and whether its data directory can be used at all.
//
// Raft assumes that a member never forgets what it has written. In practice,
// administrators restore disks from old images, clone them for testing, and
// recover clusters that have lost their majority. A member can then be missing
// entries that it acknowledged, or have a different history from its peers.
//
// To detect this, members exchange greetings before every Raft connection. A
// greeting describes the sender's log and state. Each side answers with a
// verdict, which accepts the other or denies that it belongs to the cluster. A
// survey is one round of these handshakes with all the other voters. Two facts
// decide whom to believe. A member that holds a lease from the leader is part
// of a working majority, and one with a higher generation has been through a
// recovery, which restarts the cluster from one survivor.
//
// The results put this member in one of four conditions:
//
//   - Normal: it votes, once it has checked with the other voters at startup.
//   - Rolled back: it has lost entries, so it normally doesn't vote until it
//     has caught up. Either its disk was reverted to an old image, or it has
//     healed, by discarding a corrupt log and state.
//   - Waiting: the cluster was recovered without it, so it doesn't connect to
//     the others until an administrator intervenes.
//   - Unusable: a majority has continued without its data directory, so it
//     exits.
//
// The condition, and any reports that can't be committed until there's a
// leader, are saved as marks: small files in the data directory that survive
// restarts.
//
// Start with [Greeter], which performs the handshake and acts on the results.
// [Addresses] locates members that have moved, and [Heal] replaces a corrupt
// log and state. DESIGN.md explains why the rules are safe.
//
//	greeting.go   handshake messages
//	greeter.go    the handshake itself
//	condition.go  deriving this member's condition from its peers' greetings
//	vote.go       deciding when a rolled-back member can vote
//	heal.go       deciding when to discard a corrupt log and state
//	addresses.go  locating members that have moved
//	introduce.go  recording this member's address and settings
//	rollback.go   reporting that mail may have been lost
//	revert.go     reporting that this member's disk was reverted
//	report.go     notices for "mailraft status"
package peering
