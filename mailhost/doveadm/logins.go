package doveadm

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// LoginQueueThreshold is the number of waiting logins from which we consider a
// server to be overloaded. A login normally takes milliseconds.
const LoginQueueThreshold = 7

// CountWaitingLogins returns the number of IMAP, POP3 and ManageSieve clients
// that have authenticated, but are still waiting for their session to start.
// baseDir is Dovecot's base_dir. It returns 0 if it can't tell.
//
// Each of them has a connection to its protocol's service until its process
// has started, and then one to our post-login service. We ask the kernel,
// because Dovecot doesn't know about connections that it hasn't accepted yet.
func CountWaitingLogins(baseDir string) int {
	table, _ := os.ReadFile("/proc/net/unix")
	return countConnections(string(table), baseDir, "login/imap", "login/pop3", "login/sieve", "mailraft-imap", "mailraft-pop3")
}

// countConnections counts the pending and accepted connections to the named
// sockets in dir. table has the format of /proc/net/unix (see proc_net(5)).
func countConnections(table, dir string, names ...string) (count int) {
	const listeningFlag = "00010000"
	for line := range strings.Lines(table) {
		columns, path, hasPath := strings.Cut(strings.TrimSuffix(line, "\n"), " /")
		// This runs several times a second during a login storm, so rule out
		// most lines cheaply.
		mayMatch := hasPath && slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(path, name) })
		if !mayMatch || slices.Contains(strings.Fields(columns), listeningFlag) {
			continue
		}

		// Dovecot doubles the slash if base_dir ends in one.
		if name, err := filepath.Rel(dir, "/"+path); err == nil && slices.Contains(names, name) {
			count++
		}
	}
	return count
}
