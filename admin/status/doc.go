// Package status reports the health of a cluster (a "boundary" in the code) as
// seen by one of its members, referred to here as the local member. It never
// modifies the cluster's state.
//
// [Reporter] collects facts from the replicated state and a report from each
// member (status.go), evaluates them to find problems (evaluate.go), and
// publishes the result as an [api.Status] and as Prometheus metrics
// (metrics.go). It also serves health checks for load balancers (health.go).
//
// A status leads with a headline and the answers to three questions: is mail
// being accepted, is it being delivered, and would it survive the loss of a
// disk? If the mailbox servers report on their own services, it also says
// whether users can read their mail and whether a failover would work.
//
// # Reading the code
//
// Start with evaluate.go. Most of the other files each detect one category of
// problem, using methods on the evaluator e. Those named evaluateX look for a
// problem, reportX add one that the caller has found, and adviseX return
// commands to suggest. The evaluator embeds the status being built and the
// cluster's parameters, and has:
//
//   - e.Members, which lists all members. e.selfInfo is the local member's
//     entry.
//   - e.reports, which holds what each member that responded says about itself.
//     It includes the local member, whose own status is also in e.Member.
//   - e.Boundary, which describes the whole cluster. Tolerance is how many more
//     members can fail without stopping mail, Holders is how many disks must
//     store each message, and Protected means that shadow redundancy is
//     enabled.
//
// A problem has a one-line text, a headline to use if it's the worst problem,
// and a key that identifies it in alerts while counts and ages in the text
// change. It makes the cluster degraded, or critical if it's marked as such. It
// can also supply worse answers: acceptance, delivery and protection correspond
// to the three questions, and mailAccess to whether users can read their mail.
// A problem that stops delivery to certain databases can set stoppedDatabases
// and stoppedSince instead, and its delivery answer is filled in from those.
//
// A member's own problems arrive as mail.MemberProblem values, whose kind and
// subject make up the key. To suggest a command that operates on a member, use
// its process (process.go), since a pod has no systemctl.
//
// An answer includes the time when it became true. If the state doesn't record
// one, pass unknownStartTime to use the time when we saw the answer change.
//
// # Terms
//
// See docs/reference/glossary.md for the general terms.
//
//   - A site is a database whose servers report on their own services
//     (site.go). Each fault they report is a finding. It's unrelated to a
//     member's Site.
//   - A shortfall is mail that a resubmit request couldn't restore.
//   - A drained member has been taken out of service by an administrator. It
//     still votes.
package status
