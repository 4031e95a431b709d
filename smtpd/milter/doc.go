// Package milter is a client for mail filters such as Rspamd, OpenDKIM and
// ClamAV. It speaks Sendmail's milter protocol, versions 2 to 6. The SMTP server
// asks the filters about each message before it accepts the message.
//
// A Filter is one filter program, shared by all SMTP sessions. A Session is one
// SMTP client's session at all filters of a listener.
//
// Memory use does not depend on the message size: a session keeps the header and
// the changes that a filter requests in memory, and a large body in a file.
//
// The package does not know the queue, the directory or the configuration file.
// It returns the changes of the envelope as a Result. The caller decides, for example,
// whether a recipient may be added. DESIGN.md of smtpd explains why this is not
// go-milter.
package milter
