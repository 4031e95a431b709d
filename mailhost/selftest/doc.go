// Package selftest is a smoke test. It tries the steps of a failover on one Dovecot: it lists the users, delivers a stamped
// message twice, finds one copy, and raises UIDs. Our hook never keeps mail from being stored, so without a rehearsal it
// would fail in silence.
//
// The mailbox belongs to a made-up user, who has the system user and the fields of a real one, and a temporary directory.
// The running Dovecot never learns of that user, so there is no login and no address. Instead, the rehearsal
// starts Dovecot's program lmtp with the site's settings and our installed hook, and answers its lookups by itself.
//
// It also starts IMAP, to verify that all of its plugins load.
//
// It does not try the ports, a login, the site's Sieve scripts, or plugins that may write to other places, such as quota.
package selftest
