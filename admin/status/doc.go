// Package status reports the health of a cluster (a "boundary" in the code) as
// seen by one of its members, referred to here as the local member. It never
// modifies the cluster's state.
//
// The entry point is [Reporter], which produces an [api.Status] in three steps:
//
//  1. Collect facts from the replicated state, and request a report from each
//     member about itself (status.go).
//  2. Evaluate the facts to find problems, each with its effect on mail and the
//     commands that may fix it (evaluate.go).
//  3. Publish the result as an API document and as Prometheus metrics
//     (metrics.go).
//
// Reporter also serves health checks for load balancers (health.go).
//
// A status leads with a headline and the answers to three questions: is mail
// being accepted, is it being delivered, and would it survive the loss of a
// disk? If the mailbox servers report on their own services, it also says
// whether users can read their mail and whether a failover would work
// (site.go).
//
// # Reading the code
//
// Start with evaluate.go. Most of the other files each detect one category of
// problem, using methods on the evaluator e. Those named evaluateX look for a
// problem, reportX add one that the caller has found, and adviseX return
// commands to suggest.
//
// The evaluator embeds the status being built and the cluster's parameters.
// e.Member is the local member's own report, e.Members lists all members, and
// e.reports holds the reports of those that responded.
//
// A problem has a one-line text, a headline to use if it's the worst problem,
// and a key that identifies it in alerts while counts and ages in the text
// change. It makes the cluster degraded, or critical if it's marked as such. It
// can also supply worse answers: acceptance, delivery and protection correspond
// to the three questions, and mailAccess to whether users can read their mail.
//
// # Terms
//
//   - A mailbox database is a group of mailboxes, with copies on one or more
//     mailbox servers. Mail is delivered to the active copy. Making another
//     copy active is an activation, or a failover if it's automatic.
//   - The Safety Net is delivered mail that the members retain for a
//     configurable hold time. After an activation, a resubmit request delivers
//     again whatever the new active copy may be missing.
//   - A witness is a member that votes but doesn't accept or deliver mail. It
//     only stores new mail as a stand-in for members that can't.
//   - A drained member has been taken out of service by an administrator. It
//     still votes.
package status
