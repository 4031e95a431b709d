// Package install implements the "mailraft host" commands that install,
// reconfigure and uninstall mailraft on a mailbox server, as well as "mailraft
// dovecot setup". It decides the order in which Dovecot, Postfix, HAProxy, the
// firewall and the local member are changed. Commands start with preflight
// checks, are safe to rerun, and never change another host's settings.
//
// Start reading at install.go, where [Init], [Join] and [Connect] set up two
// servers and a witness. [Replace] replaces a lost server, [Recover] restores
// service after the loss of two hosts, [Reconfigure] applies a package upgrade,
// and [Disconnect] uninstalls.
//
// The package uses these terms:
//
//   - The two servers are a pair. Each holds one copy of the mailbox database,
//     and only the active copy serves users. One server, the driver, runs
//     mailbox replication ("sync") over an SSH link, which uses a shared secret
//     and listens one port above Dovecot's doveadm port.
//   - A member is the mailraft process that each host runs as part of the
//     cluster (the boundary). The witness is a third host, with a member but no
//     mailboxes.
//   - The host service is mailraft-host (hostconfig.Service), a separate daemon
//     that runs replication, the watchdog and the Postfix queue mirror.
//   - A server is connected once Postfix delivers through the members and
//     HAProxy has taken over the mail client ports. Dovecot then listens on
//     "moved" ports, such as 10993 for 993. A member that listens on port 25
//     itself isn't "behind Postfix", and can run without Postfix.
//   - A pairing holds the secret, ports and role that have yet to be applied to
//     Dovecot. It only exists during an installation or replacement.
//   - An invitation is the token that the admin pastes into "host join". It
//     holds a cluster token and, for a server, its pairing.
//   - Confirmations are the values of --confirm, each of which accepts one
//     risk.
//
// Most commands are methods on host (host.go). Its load, refresh and record
// methods return no data, but store what they find in its fields:
//
//   - h.saved is what this host remembers between commands, in
//     hostconfig.HostFile. h.save writes it back.
//   - h.status is the cluster's status as of the last refreshStatus.
//   - h.dovecot and h.memberConfig are Dovecot's and the member's
//     configuration.
//   - h.Database and h.Servers are the pair that the command works on.
//     loadPlacement takes them from h.status, and useSavedPair from h.saved,
//     which names the pair before the cluster knows about it.
//
// A list of servers starts with this host (Self), followed by the other server
// (Peer). In an invitation, Self is the invited server instead. In h.Servers,
// Self is only this host if h.HasOwnCopy is set.
//
// In a dry run, h.save, runSystemctl, writeChecked and changeBoundary
// change nothing. Callers must skip any other change themselves.
// The steps of configureServer must also pass it to noteChange, or a repeated
// "host connect" will conclude that there's nothing to do (see isUpToDate).
package install
