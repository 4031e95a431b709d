// Package drift detects configuration differences between the two servers in a
// pair, which would otherwise go unnoticed until a failover.
//
// Each server takes an [Inventory] of its Postfix and Dovecot settings, its
// users and their quotas, and the names in its certificates. Inventories can
// contain secrets, so the servers exchange them directly over their SSH link
// and cluster members never see them. Configuration files, such as maps and
// DKIM keys, are compared separately and can be copied on request. Data in SQL
// and LDAP isn't read.
//
// The same settings don't always produce the same behavior, especially across
// Dovecot versions. The package therefore also compares the quotas that Dovecot
// actually enforces, and lets the admin test a real account on both servers.
//
// Start with [Server] and its ListDifferences and Compare methods.
package drift
