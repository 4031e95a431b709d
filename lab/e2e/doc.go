// Package e2e contains end-to-end tests that run real processes: a three-member
// cluster with real mail clients and servers, and failures injected under load.
// A ledger outside the cluster records every message that gets a 250 reply, and
// is compared with the mailboxes at the end.
//
// The tests require the e2e build tag; run them with "make e2e". They only use
// loopback addresses. Tests that take measurements run one at a time, and the
// rest run in parallel.
package e2e
