// Package resubmit is the failure detector and failover controller of mailbox databases. It watches their copies, activates
// another copy when the active one is dead, and drives the resubmit requests, which send mail again that the new copy lacks.
//
// Watch probes the copies from every member. Manager and Driver run on the leader.
// Manager, like Exchange's Active Manager, activates a copy based on the findings
// of a majority. Driver advances the requests as fast as rate limits, new mail and
// back pressure allow.
//
// This package only proposes, and stores nothing that the next leader would need. DESIGN.md has the rules. The other parts
// of a resubmission are, in their order:
//
//   - admin/requests.go takes an administrator's request, and fsm/failover creates the request of an activation.
//   - cluster/leader runs Manager and Driver.
//   - fsm/safetynet decides which delivered mail a request sends, and queues that mail again.
//   - fsm/queue and deliver treat it like other mail.
//   - deliver/inventory, deliver/maildir and the Sieve script of mailhost/dovecot skip a message that the mailbox has already.
package resubmit
