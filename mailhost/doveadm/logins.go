package doveadm

import (
	"os"
	"path/filepath"
	"strings"
)

// LoginQueueThreshold is the number of waiting logins from which we consider a
// server to be overloaded. A login normally takes milliseconds.
const LoginQueueThreshold = 7

// CountWaitingLogins returns the number of IMAP and POP3 clients that have
// authenticated, but are still waiting for their session to start. baseDir is
// Dovecot's base_dir. It returns 0 if it can't tell.
//
// For each of them, a login process holds a connection to the imap or pop3
// service. We ask the kernel, because Dovecot doesn't know about the
// connections that it hasn't started a process for yet.
func CountWaitingLogins(baseDir string) int {
	table, _ := os.ReadFile("/proc/net/unix")
	return countConnections(string(table), filepath.Join(baseDir, "login/imap"), filepath.Join(baseDir, "login/pop3"))
}

// countConnections counts the pending and accepted connections to the given
// sockets in a table in the format of /proc/net/unix (see proc_net(5)).
func countConnections(table string, paths ...string) (count int) {
	const flagsColumn, listeningFlag = 3, "00010000"
	for line := range strings.Lines(table) {
		for _, path := range paths {
			if strings.HasSuffix(line, " "+path+"\n") && strings.Fields(line)[flagsColumn] != listeningFlag {
				count++
			}
		}
	}
	return count
}
