// Package status reports the health of a boundary (the cluster), as one of its members sees it. It changes nothing.
//
// A status is made in three steps:
//
//  1. Collect the facts from the replicated state, and from the reports that the members send on request (status.go).
//  2. Judge the facts. Each fault becomes a problem, with its effect on mail and the commands that help (judge.go).
//  3. Show the result: as a document of the API, as metrics for Prometheus (metrics.go), and as an answer to load
//     balancers (health.go).
//
// The status leads with the answers to three questions. Is mail accepted? Is it delivered? Is it protected against the
// loss of a disk? A site whose mailbox servers report gets two more (site.go). Can users read their mail? Would a
// failover work?
package status
