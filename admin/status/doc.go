// Package status reports the health of a cluster (a "boundary" in the code) as
// seen by one of its members, referred to here as the local member. It never
// modifies the cluster's state.
//
// The entry point is [Reporter], which produces an [api.Status] in three steps:
//
//  1. Collect facts from the replicated state and request a report from each
//     member (status.go).
//  2. Evaluate the facts to find problems, each with its effect on mail and the
//     commands that may fix it (evaluate.go).
//  3. Publish the result as an API document and as Prometheus metrics
//     (metrics.go).
//
// Reporter also serves health checks for load balancers (health.go).
//
// A status leads with the answers to three questions: is mail being accepted,
// is it being delivered, and would it survive the loss of a disk? If the
// mailbox servers report on their own services, it also says whether users can
// read their mail and whether a failover would work (site.go).
//
// Start with evaluate.go. Most of the other files each detect one category of
// problem.
package status
