// Package milter is a client for mail filters such as Rspamd, OpenDKIM and
// ClamAV. It speaks versions 2 to 6 of Sendmail's milter protocol. The SMTP
// server uses it to check each message before accepting it.
//
// A Filter represents one filter program and is shared by all SMTP sessions. A
// Session runs one SMTP client's messages through all of a listener's filters.
// Start reading at Session. It has a peer for each filter, which tracks the
// protocol state and exchanges packets over a conn.
//
// Each conn occupies one of its filter's limited slots, which the peer frees
// when it disconnects. If the slots run out, another session can revoke an idle
// one and close its connection, so a peer pins its slot while using the conn.
//
// At the end of a message, a filter sends any changes it wants, followed by its
// verdict. Internally, a rejection is an error of type *mail.Reply. If a filter
// is down or fails, Config.DefaultAction determines what happens to the message. If
// it's merely busy, or its changes can't be applied, the message is always
// deferred, so that a sender can't bypass the filter.
//
// Memory use is independent of message size. A session keeps the header and the
// requested changes in memory, but spools a large body to a file.
//
// The package doesn't depend on the queue, the directory or the configuration
// file. Envelope changes are returned in a Result, and it's up to the caller to
// decide whether, for example, a recipient may be added. See smtpd/DESIGN.md
// for why we don't use go-milter.
package milter
