package replication

import (
	"context"
	"fmt"
	"regexp"
)

// An old Maildir can have files that Dovecot cannot copy. Skipping them would leave mail without a replica, so the mailbox fails
// until an administrator acts. Dovecot's error is too long for "mailraft status", and has no remedy. This file replaces it.

// badFileError names a file or a folder that stops a mailbox, and the remedy.
type badFileError struct {
	advice string
	cause  error // Dovecot's error, or nil
}

// Error returns the advice.
func (e badFileError) Error() string { return e.advice }

// Unwrap returns Dovecot's error.
func (e badFileError) Unwrap() error { return e.cause }

// badFiles has the known errors of Dovecot. Each advice gets the role of the server, and the name that the pattern has captured.
var badFiles = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{
		pattern: regexp.MustCompile(`(?m)missing \+[rx] perm: (/.*?)(?:, |\)$|\)[; ])`),
		advice:  "on the %s server, the mailbox owner cannot read %q; fix it with chown or chmod",
	},
	{
		pattern: regexp.MustCompile(`failed: \w+\.read\((/.*?/(?:cur|new)/[^/)]+)\): `),
		advice:  `on the %s server, the compressed file %q is corrupt; move it out of the Maildir`,
	},
	{
		pattern: regexp.MustCompile(`Mailbox (.*?): Failed to lookup mailbox status: Invalid mailbox name`),
		advice:  `on the %s server, the folder %q has an invalid name; remove any "~", ".." or trailing dot from its directory name`,
	},
}

// explainBadFile returns a badFileError if a command on one server has failed at a bad file, and otherwise err.
func (a *account) explainBadFile(s Side, err error) error {
	if err == nil {
		return nil
	}

	for _, known := range badFiles {
		if match := known.pattern.FindStringSubmatch(err.Error()); match != nil {
			return badFileError{advice: fmt.Sprintf(known.advice, s.NameRole(a.active), match[1]), cause: err}
		}
	}
	return err
}

// checkLinks returns a badFileError if a folder is a symbolic link to another one. Both have the same GUID then, and each run would
// change that GUID, also on the active server. A folder that was copied with its GUID is harmless, because one run repairs it.
func (a *account) checkLinks(ctx context.Context, s Side, now status) error {
	uses := map[string]int{} // by GUID
	for _, f := range now {
		uses[f.GUID]++
	}

	for _, name := range now.listNames() {
		if uses[now[name].GUID] == 1 || name == "INBOX" { // the whole Maildir may be a link
			continue
		}

		path, err := a.on(s).FindLink(ctx, name)
		if err != nil {
			return err
		}
		if path != "" {
			const advice = "on the %s server, %q is a symbolic link to another folder; remove the link with unlink, which keeps the mail"
			return badFileError{advice: fmt.Sprintf(advice, s.NameRole(a.active), path)}
		}
	}
	return nil
}
