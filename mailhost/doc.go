// Package mailhost has the programs for a mailbox server, which let two servers with Postfix and Dovecot stand in for each other.
// It has no code of its own.
//
//   - install changes the settings of a server, with the help of dovecot and postfix, and tries them with rehearsal.
//   - service is the daemon of each server. It runs watchdog, drift, spool and pair.
//   - mariadb tells watchdog and install whether the user database replicates.
//   - site is what a server knows about itself and its peer.
//   - link is the SSH connection between the two, and doveadm runs Dovecot's commands on either.
package mailhost
