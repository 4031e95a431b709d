// Package resubmit decides when a mailbox database should fail over, and paces
// the redelivery of missing mail afterwards.
//
// A mailbox database has one active copy, which receives mail, and may have
// passive copies on other servers. When the active copy dies, another is
// activated. That copy may be missing recent mail, so a resubmit request
// redelivers it from the Safety Net, the cluster's store of delivered messages.
//
// There are three main types:
//
//   - [Watch] runs on each member. It probes the copies and reports to the
//     leader.
//   - [Manager] runs on the leader. It tallies the reports and activates
//     another copy when a majority finds the active one dead, like Exchange's
//     Active Manager.
//   - [Driver] also runs on the leader. It advances resubmit requests as fast
//     as rate limits, new mail and back pressure allow.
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
// Start with manager.go for failover and driver.go for resubmission. DESIGN.md
// has the full rules. The package only proposes changes to the replicated
// state, and keeps nothing that the next leader would need.
//
// A resubmission also involves these packages, in order:
//
//   - admin accepts an administrator's request, or fsm/failover creates one for
//     an activation.
//   - cluster/leader connects the Manager and Driver to the Raft log.
//   - fsm/safetynet selects the delivered messages and requeues them.
//   - fsm/queue and deliver handle them like any other mail.
//   - deliver/inventory, deliver/maildir and the Sieve script in
//     mailhost/dovecot skip messages that are already in the mailbox.
package resubmit
