// Package rehearsal is a smoke test. It tries the steps of a failover on one Dovecot: it lists the users, delivers a stamped
// message twice, finds one copy, and raises UIDs. Our scripts never keep mail from being stored, so without a rehearsal they
// would fail in silence.
//
// The mailbox belongs to a made-up user, who has the system user and the fields of a real one, and a temporary directory.
// The running Dovecot never learns of that user, so there is no login, no address, and no line in its log. Instead, the rehearsal
// starts Dovecot's program lmtp with the site's settings and our installed scripts, and answers its lookups by itself.
//
// It does not try the ports, the login script, the site's Sieve scripts, or plugins that may write to other places, such as quota.
package rehearsal
