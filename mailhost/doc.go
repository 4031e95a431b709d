// Package mailhost groups the code that runs on the two mailbox servers and
// lets either one take over the other's Postfix and Dovecot. It has no code of
// its own. Users are served by the active server, while the passive one keeps a
// copy of their mail. Each server also runs a member (a node) of the mailraft
// cluster, which decides when to fail over.
//
// Entry points:
//
//   - install sets up, reconfigures and uninstalls a server.
//   - daemon is the mailraft-host service. It runs the replication scheduler,
//     the queue mirror, the watchdog and drift detection.
//   - hook is the program that Dovecot runs before each login and delivery.
//   - admission tells HAProxy how many mail clients to let in after a failover.
//
// Replication:
//
//   - replication syncs one mailbox to the passive server without overwriting a
//     good copy with a corrupt one.
//   - replication/scheduler decides which mailbox to sync when, and reports
//     progress to the cluster.
//   - replication/loss distinguishes lost mail from mail that a user deleted.
//   - replication/duplicate decides how to deduplicate a message that was
//     delivered twice in a failover.
//   - queuemirror copies the Postfix queue to the other server.
//
// Health checks:
//
//   - watchdog checks this server's services and reports to the local cluster
//     member.
//   - drift finds configuration differences between the two servers.
//   - selftest delivers a test message to verify that Dovecot is ready for a
//     failover.
//
// Access to Dovecot, Postfix and MariaDB:
//
//   - dovecot reads Dovecot's settings and adds the ones that failover needs.
//   - doveadm runs Dovecot's administration commands on this host.
//   - doveadm/mailbox is a typed client for one user's mailbox.
//   - doveadm/remote runs doveadm commands on the other server.
//   - userfiles reads and changes the per-user files that doveadm has no
//     command for.
//   - postfix configures Postfix to deliver through the cluster.
//   - mariadb reads the replication status of the user database.
//
// Shared infrastructure:
//
//   - hostconfig holds the settings that the installer saves and the daemon
//     reads.
//   - configfile scans and replaces the files that should be identical on both
//     servers.
//   - sshlink carries RPCs and forwarded ports between the two servers over
//     SSH.
//   - statedir stores the small JSON files that keep state across restarts.
//   - hosttest is a fake mailbox server for golden tests.
package mailhost
