// Package e2e contains scenarios with real processes: three members, real mail
// programs as clients and servers, and failures under load. A ledger outside the
// boundary records every 250, and is compared with the mailboxes at the end.
//
// The tests have the build tag e2e and run with "make e2e". They use only loopback
// addresses. Tests that measure something run alone, all others in parallel.
package e2e
