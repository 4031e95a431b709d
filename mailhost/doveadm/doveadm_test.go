package doveadm

import "testing"

func TestListIndexIsFoundInEachFormat(t *testing.T) {
	for index, want := range map[string]string{
		"/srv/mailboxes/ann/Maildir":                          "/srv/mailboxes/ann/Maildir",
		"/index/ann/.INBOX":                                   "/index/ann",
		"/index/ann/INBOX":                                    "/index/ann",
		"/index/ann/mailboxes/INBOX":                          "/index/ann",
		"/srv/mailboxes/ann/mdbox/mailboxes/INBOX/dbox-Mails": "/srv/mailboxes/ann/mdbox",
	} {
		if got := trimInbox(index); got != want {
			t.Errorf("%s: got %s, want %s", index, got, want)
		}
	}
}

func TestLoggedErrorFailsACommandOnAConnection(t *testing.T) {
	const warning, failure = "\x03desync\n", "\x04broken\n"
	for _, c := range []struct {
		reply, log string
		hasFailed  bool
		exitCode   int
	}{
		{reply: "a\t\n+\n", log: warning},
		{reply: "a\t\n+\n", log: failure, hasFailed: true},
		{reply: "\n-NOUSER\n", log: failure, hasFailed: true, exitCode: ExitUnknownUser},
		{reply: "\n-TEMPFAIL\n", log: failure, hasFailed: true},
		{reply: "\n-\n", log: warning, hasFailed: true, exitCode: ExitIncomplete},
	} {
		if o := parseReply(Command{}, c.reply, c.log); (o.Failure != "") != c.hasFailed || o.ExitCode != c.exitCode {
			t.Errorf("%q with the log %q: %+v", c.reply, c.log, *o)
		}
	}
}

func TestOnlyNamesThatAreNoFoldersAreSkipped(t *testing.T) {
	const parent = "\x04Mailbox Work: Failed to lookup mailbox status: Mailbox doesn't exist: Work\n"
	const unreadable = "\x04Mailbox Sent: Failed to lookup mailbox status: Permission denied\n"
	for log, hasFailed := range map[string]bool{parent: false, parent + unreadable: true, "": true} {
		if o := parseReply(Command{SkipsNonFolders: true}, "a\t\n-NOTFOUND\n", log); (o.Failure != "") != hasFailed {
			t.Errorf("with the log %q: %+v", log, *o)
		}
	}
}
