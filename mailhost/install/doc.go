// Package install is the installer of a mailbox server: init, join, connect, replace and disconnect, and the setup of Dovecot
// alone. It decides in which order Dovecot, Postfix, HAProxy, the firewall and the member of this host are changed, shows each
// change, and restarts these programs. Each command begins with preflight checks, and is idempotent.
//
// It does not read the command line, and changes no other host's settings.
package install
