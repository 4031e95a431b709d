// Package torture injects faults into a cluster of real mailraft processes
// while clients send mail. Afterwards, it waits for the cluster to recover and
// verifies that every message acknowledged with 250 was delivered. A broken
// guarantee is reported as a violation.
//
// There are two kinds of test:
//
//   - [Run] tests durability. It injects a random sequence of short faults,
//     generated from a seed, and returns a [Result].
//   - [RunScenario] tests availability. It leaves one member partially failed
//     for a long time, and also verifies that mail keeps flowing and that the
//     cluster reports its status accurately. It returns an [Outcome].
//
// The faults never exceed what the delivery guarantees cover. Any number of
// processes, links and clocks may fail at once, and any number of disks may
// fill up. However, only one disk is corrupted or wiped at a time, and only
// after every member has all of its content.
//
// Network and disk space faults require root; see [RunInNamespaces]. Start
// reading at Run in torture.go.
package torture
