// Package resubmit paces the redelivery of mail that a mailbox database is
// missing after a failover or a restore.
//
// A resubmit request redelivers that mail from the Safety Net. [Driver] runs on
// the leader, and advances the requests as fast as rate limits, new mail and
// back pressure allow. Package internal/pressure defines the levels.
//
// Start with driver.go. DESIGN.md has the full rules. The package only proposes
// changes to the replicated state, and keeps nothing that the next leader would
// need.
//
// A resubmission also involves these packages, in order:
//
//   - resubmit/activemanager decides when to fail over.
//   - admin accepts an administrator's request, or fsm/failover creates one for
//     an activation.
//   - cluster/leader connects the Driver to the Raft log.
//   - fsm/safetynet selects the delivered messages and requeues them.
//   - fsm/queue and deliver handle them like any other mail.
//   - deliver/inventory, deliver/maildir and the Sieve script in
//     mailhost/dovecot skip messages that are already in the mailbox.
package resubmit
