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
