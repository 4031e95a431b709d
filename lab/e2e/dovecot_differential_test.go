//go:build e2e

package e2e

import (
	"fmt"
	"net/textproto"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/mailhost/hosttest"
)

// TestDovecotBehavesTheSameAfterSetup runs one session before setup and the same
// session, as another user, afterwards. The responses, folder contents, script
// invocations and logged errors must match, apart from the differences that
// docs/pair/plugins.md lists.
func TestDovecotBehavesTheSameAfterSetup(t *testing.T) {
	t.Parallel()
	for name, site := range pluginSites() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := site.start(t)
			before := d.recordSession("ann", strings.Count(strings.Join(site.evidence, ""), "call: "))
			for _, want := range site.evidence {
				if !strings.Contains(before, want) {
					t.Fatalf("the session doesn't exercise the site's plugins, want %q in:\n%s", want, before)
				}
			}

			d.mustSetUp()
			after := d.recordSession("bob", strings.Count(before, "\ncall: "))
			if before != after {
				t.Errorf("setup changed the session:\n%s", hosttest.Diff(before, after))
			}

			options := strings.Fields(byVersion("-o plugin/fts=", "")) // see "Virtual folders" in docs/pair/plugins.md
			if d.doveadm("", append(options, "search", "-u", "bob", "mailbox", site.prefix+"Expunged", "subject", "m03")...) == "" {
				t.Error("no deleted mail was retained")
			}
		})
	}
}

// recordedSession is a user's session, and the transcript of what it caused.
type recordedSession struct {
	pluginServer
	user       string
	conn       *textproto.Conn // IMAP
	transcript strings.Builder
}

// recordSession creates a user, runs the session and returns its transcript.
// Some scripts run in the background, so it waits for minCalls invocations.
func (d pluginServer) recordSession(user string, minCalls int) string {
	d.addUser(user)
	d.runScript(": >mail/calls; : >errors.log")

	s := &recordedSession{pluginServer: d, user: user}
	s.logIn()
	s.send("CAPABILITY", "NAMESPACE", "SELECT INBOX", "CLOSE", "CREATE ~Work", "CREATE ~Old", "CREATE ~Entw&APw-rfe", "SUBSCRIBE ~Work")
	s.send(d.firstCommands...)
	for n := range 16 {
		s.deliver(fmt.Sprintf("m%02d", n))
	}
	s.deliver("newsletter")

	s.sortMail()
	if d.hasVirtualFolder {
		s.useVirtualFolder()
	}
	s.exceedQuota()
	s.deleteByPOP3()
	s.recordFolders()
	s.recordSideEffects(minCalls)
	return s.transcript.String()
}

func (s *recordedSession) sortMail() {
	s.send("SELECT INBOX", "MOVE 1:8 ~Junk", "MOVE 1:2 ~Work", "MOVE 1 ~Old", "MOVE 1 ~Trash", `STORE 1 +FLAGS ($Label1 \Flagged)`)
	s.send("COPY 1 ~Archive")
	s.expunge("1")

	// Mail leaves Junk in every way that a client might use.
	s.send("SELECT ~Junk", "MOVE 1 INBOX", "MOVE 1 ~Trash", "MOVE 1 ~Entw&APw-rfe")
	s.expunge("1")
	for _, target := range []string{"INBOX", "~Trash"} {
		s.send("COPY 1 " + target)
		s.expunge("1")
	}
	s.send(`STORE 1 +FLAGS.SILENT (\Deleted)`, "CLOSE")

	for _, folder := range []string{"Drafts", "Sent", "Junk"} {
		text := "Subject: for-" + folder + "\r\n\r\nhello\r\n"
		s.send(fmt.Sprintf("APPEND ~%s {%d+}\r\n%s", folder, len(text), text))
	}
	s.send("SELECT ~Drafts", "MOVE 1 ~Sent", "CLOSE", "DELETE ~Old", "RENAME ~Work ~Projects", "GETQUOTAROOT INBOX")
}

// useVirtualFolder selects messages by subject, since their order in a virtual
// folder depends on the order of directory entries.
func (s *recordedSession) useVirtualFolder() {
	for _, command := range []string{
		"SELECT Virtual.All", "SEARCH RETURN (COUNT) BODY hello", "SEARCH RETURN (SAVE) SUBJECT m08", "MOVE $ Trash",
		"SEARCH RETURN (SAVE) SUBJECT m13", `STORE $ +FLAGS.SILENT (\Deleted)`, "EXPUNGE", "SELECT Virtual.All", "CLOSE",
	} {
		for _, line := range s.exchange(command) {
			if !strings.Contains(line, "EXPUNGE") && !strings.Contains(line, "COPYUID") {
				s.record(command, line)
			}
		}
	}
}

func (s *recordedSession) exceedQuota() {
	for n := range 14 {
		s.deliver(fmt.Sprint("filler", n))
	}
	s.send("GETQUOTAROOT INBOX", "SELECT INBOX")

	// Dovecot can send freed memory in place of the whole reason for refusing
	// this, with or without our settings, so only record the status.
	for _, line := range s.exchange("COPY 1 ~Archive") {
		if strings.HasPrefix(line, "x NO") {
			line = "refused"
		}
		s.record("last COPY", line)
	}

	s.expunge("1:10")
	s.send("SELECT ~Trash")
	s.expunge("1:*")
	s.send("CLOSE", "GETQUOTAROOT INBOX")
	s.deliver("late")
}

func (s *recordedSession) deleteByPOP3() {
	c := s.dial(s.pop3)
	defer c.Close()
	for _, command := range []string{"USER " + s.user, "PASS " + dovecotPassword, "STAT", "DELE 1", "QUIT"} {
		_ = c.PrintfLine("%s", command) // reading reports a broken connection
		s.record("pop3", s.readLine(c))
	}
}

func (s *recordedSession) recordFolders() {
	if strings.Contains(s.plugins, "quota") {
		s.doveadm("", "expunge", "-u", s.user, "mailbox", s.prefix+"Projects", "1")
		s.record("doveadm", s.doveadm("", "-f", "flow", "quota", "get", "-u", s.user))
		s.doveadm("", "quota", "recalc", "-u", s.user)
	}

	s.send("LOGOUT")
	s.logIn()
	s.send("GETQUOTAROOT INBOX", `LIST "" *`, `LSUB "" *`, "EXAMINE ~Expunged")
	for _, folder := range []string{"INBOX", "~Archive", "~Drafts", "~Entw&APw-rfe", "~Junk", "~Lists", "~Projects", "~Sent", "~Trash"} {
		s.send("EXAMINE "+folder, "FETCH 1:* (FLAGS ENVELOPE)", "SEARCH BODY hello")
	}
	s.send("LOGOUT")
}

var (
	loggedProblem = regexp.MustCompile(`(Error|Fatal|Panic): .*|Warning: Event .*`)
	skippedCopy   = regexp.MustCompile(`mailraft-skips-expunged|Event \S+ leaked`)
)

func (s *recordedSession) recordSideEffects(minCalls int) {
	for _, call := range s.awaitCalls(minCalls) {
		s.record("call", call)
	}

	log, _ := os.ReadFile(s.dir + "/errors.log") // recordSession created it
	for _, line := range loggedProblem.FindAllString(dropRetriedHookCalls(string(log)), -1) {
		if !s.logsSkippedCopies || !skippedCopy.MatchString(line) {
			s.record("log", line)
		}
	}
}

// hookTimeout captures the log prefix, which identifies the delivery.
var hookTimeout = regexp.MustCompile(`(lmtp\(\S+: )Error: .*mailraft-hook.*: Connection timed out \(> 5 msecs\)`)

// dropRetriedHookCalls removes the errors that Dovecot logs when a busy machine
// misses Sieve's 5 ms connect timeout, after which mailraft.sieve tries again.
// It keeps them if a delivery ran out of attempts.
func dropRetriedHookCalls(log string) string {
	const maxAttempts = 3
	rest := log
	for _, match := range hookTimeout.FindAllStringSubmatch(log, -1) {
		timeout, prefix := match[0], match[1]
		if strings.Count(log, timeout) >= maxAttempts {
			continue
		}

		failedAction := regexp.MustCompile(regexp.QuoteMeta(prefix) + `Error: sieve: .*failed to execute.*mailraft-hook.*`)
		for _, text := range []string{timeout, failedAction.FindString(rest), "mailraft-sieve: Fatal: recv(MSG_PEEK) failed: disconnected"} {
			rest = strings.Replace(rest, text, "", 1)
		}
	}
	return rest
}

func TestDovecotSessionIgnoresOnlyRetriedHookCalls(t *testing.T) {
	const (
		prefix  = "Jan 02 15:43:08 lmtp(bob)<12532><mMa9KQwbOWv0MAAAg+zDdQ>: "
		timeout = prefix + "Error: program unix:/run/empty/mailraft-hook: Connection timed out (> 5 msecs)\n"
		failure = prefix + "Error: sieve: mailraft: line 23: execute action: failed to execute to program `mailraft-hook': refer to\n" +
			"Jan 02 15:43:08 mailraft-sieve: Fatal: recv(MSG_PEEK) failed: disconnected\n"
		attempt = timeout + failure
	)
	for log, want := range map[string]int{attempt: 0, attempt + attempt: 0, attempt + attempt + attempt: 9, failure: 2, attempt + failure: 2} {
		if got := loggedProblem.FindAllString(dropRetriedHookCalls(log), -1); len(got) != want {
			t.Errorf("kept %q, want %d errors of:\n%s", got, want, log)
		}
	}
}

// deliver sends a message of about 10 kB over LMTP.
func (s *recordedSession) deliver(subject string) {
	c := s.dial(s.ownLMTP)
	defer c.Close()

	text := "Subject: " + subject + "\r\n\r\n" + strings.Repeat(strings.Repeat("hello ", 16)+"\r\n", 100) + "."
	var code int
	for _, command := range []string{"LHLO test", "MAIL FROM:<a@example.test>", "RCPT TO:<" + s.user + ">", "DATA", text} {
		err := c.PrintfLine("%s", command)
		if err == nil {
			code, _, err = c.ReadResponse(0)
		}
		if err != nil {
			s.t.Fatalf("deliver %s: %v", subject, err)
		}
	}
	s.record("lmtp", fmt.Sprint(code, " ", subject))
}

func (s *recordedSession) logIn() {
	s.conn = s.dial(s.shippedDovecot.imap)
	s.exchange("LOGIN " + s.user + " " + dovecotPassword)
}

func (s *recordedSession) expunge(set string) {
	s.send("STORE "+set+` +FLAGS (\Deleted)`, "EXPUNGE")
}

// send runs IMAP commands and records the responses.
func (s *recordedSession) send(commands ...string) {
	for _, command := range commands {
		label, _, _ := strings.Cut(command, "\r")
		for _, line := range s.exchange(command) {
			s.record(label, line)
		}
	}
}

// exchange runs an IMAP command, in which "~" stands for the namespace prefix.
// It returns the response lines, normalized and sorted.
func (s *recordedSession) exchange(command string) (lines []string) {
	_ = s.conn.PrintfLine("x %s", strings.ReplaceAll(command, "~", s.prefix)) // reading reports a broken connection
	for line := ""; !strings.HasPrefix(line, "x "); {
		line = s.readLine(s.conn)
		if !strings.Contains(line, "HIGHESTMODSEQ") {
			lines = append(lines, incidentalText.ReplaceAllString(line, ""))
		}
	}
	slices.Sort(lines)
	return lines
}

// incidentalText matches what may differ between two sessions.
var incidentalText = regexp.MustCompile(strings.Join([]string{
	`\b\d{10}\b`,        // UIDVALIDITY
	` \([\d.+ ]+secs\)`, // timings
	` ?\\(?:Un)?Marked`, // depends on file times
	` QRESYNC`,          // see TestDovecotPairDoesNotAdvertiseQResync
}, "|"))

func (s *recordedSession) record(label, line string) {
	fmt.Fprintf(&s.transcript, "%s: %s\n", label, strings.ReplaceAll(line, s.user, "USER"))
}

// dial connects to a port and skips the greeting.
func (s *recordedSession) dial(addr string) *textproto.Conn {
	c, err := textproto.Dial("tcp", addr)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	s.readLine(c)
	return c
}

// readLine reads up to the next CRLF. It drops any bare LF, which the freed
// memory in an OVERQUOTA response could contain.
func (s *recordedSession) readLine(c *textproto.Conn) (line string) {
	for !strings.HasSuffix(line, "\r") {
		part, err := c.R.ReadString('\n')
		if err != nil {
			recent := lastOf(strings.Split(s.transcript.String(), "\n"), 10)
			s.t.Fatalf("%s lost the connection: %v\n%s", s.user, err, strings.Join(recent, "\n"))
		}
		line += strings.TrimSuffix(part, "\n")
	}
	return strings.TrimSuffix(line, "\r")
}
