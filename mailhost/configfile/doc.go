// Package configfile finds, reads and replaces the configuration files that
// should be identical on both servers: Postfix maps, Dovecot password files,
// global Sieve scripts, filter configuration and DKIM keys.
//
// It works on one host only. Package drift compares the results and carries
// files between the servers.
package configfile
