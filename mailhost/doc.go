// Package mailhost prepares a mailbox server for failovers. It does the work of the commands "mailraft dovecot setup" and
// "mailraft host": it decides in which order Dovecot, Postfix, HAProxy, the firewall and the member of this host are changed,
// shows each change, and restarts these programs. Each command first lists all obstacles, and can be repeated.
//
// It does not read the command line, and changes neither mail nor another host's files. The packages below it know the
// settings of Dovecot (dovecot) and of Postfix (postfix), run Dovecot's commands (doveadm), copy the mailboxes (pair), try
// a delivery (rehearsal), try what users use (watchdog), and compare the two servers (drift).
package mailhost
