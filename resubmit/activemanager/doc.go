// Package activemanager decides when a mailbox database should fail over, like
// the Active Manager in Exchange.
//
// A mailbox database has one active copy, which receives mail, and may have
// passive copies on other servers. When the active copy dies, another is
// activated, and package resubmit redelivers any mail that it's missing.
//
// There are two main types:
//
//   - [Watch] runs on each member. It probes the copies and reports to the
//     leader.
//   - [Manager] runs on the leader. It tallies the reports and activates
//     another copy when a majority finds the active one dead.
//
// Each member's finding about a copy is a vote, and a majority of the observers
// (the running Raft voters, apart from witnesses) makes a [Verdict]. A copy is
// dead once they've seen it fail for the failover-after setting, and steady
// once they've seen it work for that long. A failover normally needs a dead
// active copy and a steady replacement. It can happen early if the active
// copy's whole host stops answering pings, or was reverted to a snapshot. A
// copy that responds but seems unable to store mail is a suspect, and is sent a
// test message to find out.
//
// Start with manager.go. DESIGN.md has the full rules. The package only
// proposes changes to the replicated state, through [Boundary], and keeps
// nothing that the next leader would need.
package activemanager
