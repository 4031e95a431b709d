// Package mailhost has the programs for a mailbox server, which let two servers with Postfix and Dovecot stand in for each other.
// It has no code of its own.
//
//   - install changes the settings of a server, with the help of dovecot and postfix, and tries them with rehearsal.
//   - service is the daemon of each server. It runs watchdog, drift, spool and pair.
//   - mariadb tells watchdog and install whether the user database replicates.
//   - site is what a server knows about itself and its peer.
//   - hook is the program that Dovecot runs for each login and delivery. It touches the files of a user through home.
//   - mailbox is the typed client for one user's mailbox, and doveadm runs its commands.
//   - link is the SSH connection between the two servers, and remote carries doveadm's commands over it.
package mailhost
