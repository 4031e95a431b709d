// Package configfile finds, reads and replaces the configuration files that
// should be identical on both mailbox servers: Postfix maps, Dovecot password
// files, global Sieve scripts, filter configuration and DKIM keys.
//
// Start with [Scan], which determines the paths to compare (the [Scope]) and
// returns an [Inventory] of their digests. To copy a file, call
// [Inventory.Export] on one server and pass the resulting [File] to
// [Scope.Install] on the other.
//
// A scope is a list of patterns, each of which also covers everything below a
// directory that it matches. Each pattern has a [Usage], which tells Install
// which service to validate and reload, and whether Postfix needs an index
// rebuilt.
//
// This package only works on the local host. Package drift compares inventories
// and transfers files between the servers. See DESIGN.md for the security rules
// and limitations.
package configfile
