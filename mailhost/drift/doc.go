// Package drift detects configuration differences between the two servers in a
// pair, which would otherwise go unnoticed until a failover. Start with
// [Server] and its ListDifferences and Compare methods. Throughout, "own" means
// this server and "other" means its peer.
//
// Each server takes an [Inventory] of its Postfix and Dovecot settings, its
// users and their quotas, and the names in its certificates. Configuration
// files, such as maps and DKIM keys, are compared separately and can be copied
// on request. Data in SQL and LDAP isn't read.
//
// Inventories can contain secrets, so the servers exchange them directly over
// their SSH link and cluster members never see them. Each [Item] has a Value,
// which we compare, and a Shown form with possible secrets redacted, which we
// display. If only an item's existence matters, its Value is presentValue.
// Errors leave out a failed command's output, which could also quote a secret.
//
// Each server's own hostnames and addresses are masked before comparing. Items
// that are still unequal don't count as a [Difference] if:
//
//   - mailraft writes the setting itself, separately for each server (IsOurs)
//   - neither server sets it explicitly (IsDefault)
//   - only one server has the item that it belongs to, such as a quota's user
//     (Parent)
//   - they're Dovecot settings (dovecotItem), and the servers run different
//     versions of Dovecot
//
// A difference's ID is a hash of its name and both values, which [Peer.IsFirst]
// puts in the same order on both servers. An admin can accept a difference, and
// it's then ignored until either value changes. Admins update the servers one
// at a time, so Compare only reports lasting differences: those that its
// previous call also saw, or that the peer already reports.
//
// The same settings don't always produce the same behavior, especially across
// Dovecot versions. Besides each user's quota fields (quotaItem), the package
// therefore compares the limits that Dovecot actually enforces for a sample of
// users (crossVersionItem). It also lets the admin test a real account on both
// servers.
package drift
