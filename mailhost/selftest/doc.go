// Package selftest checks that the mechanisms behind a failover work on the
// local Dovecot. They depend on the hook (mailraft-hook), a program that
// Dovecot runs before each login and delivery. It detects duplicates by their
// stamp, the X-Mailraft-Id header. On a pair of servers, it also bumps UIDs: it
// advances each folder's next IMAP UID so that none is reused after a failover.
//
// [Run] lists the users, delivers a stamped message twice, and verifies that
// only one copy was stored and, on a pair, that UIDs were bumped. Mail is still
// stored if the hook fails, so without this test a broken hook would go
// unnoticed.
//
// The test uses a temporary mailbox belonging to a fake user, who has the same
// system user and userdb fields as a real one. The running Dovecot never learns
// about this user, so nobody can log in as it or send it mail. Instead, we run
// Dovecot's lmtp binary directly, with the site's configuration and the
// installed hook, and serve its userdb lookups ourselves. We also run the imap
// binary to verify that all of its plugins load.
//
// The test doesn't cover network listeners, real logins, the site's Sieve
// scripts, or plugins that might write outside the mailbox, such as quota.
package selftest
