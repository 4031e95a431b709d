// Package install implements the "mailraft host" commands that install,
// reconfigure and uninstall mailraft on a mailbox server, as well as "mailraft
// dovecot setup". It decides the order in which Dovecot, Postfix, HAProxy, the
// firewall and the local member are changed, prints each change, and restarts
// those programs. Commands start with preflight checks and are safe to rerun.
//
// A typical installation has two servers and a witness, and is set up with
// [Init], [Join] and [Connect]; start reading at install.go. [Replace] replaces
// a lost server, [Reconfigure] applies a package upgrade, and [Disconnect]
// uninstalls. [SetUpDovecot] configures Dovecot alone. Most commands take
// [Options] and are implemented as methods on host (host.go).
//
// The two servers are called a pair. They authenticate each other with a shared
// secret, and one of them, the driver, runs mailbox replication. Each server
// holds one copy of the mailbox database, and only the active copy serves
// users. A member is the mailraft process that each of the three hosts runs as
// part of the cluster (called a boundary in code). The witness is the third
// host, which is there for quorum and has no mailboxes.
//
// The package doesn't parse command lines, and never changes another host's
// settings.
package install
