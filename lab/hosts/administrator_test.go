//go:build e2e

package hosts

import (
	"cmp"
	"regexp"
	"strings"
	"testing"
	"time"
)

// An administrator runs commands from the documentation on the test machines.
type administrator struct {
	t          *testing.T
	hasWitness bool   // host3 is a witness, and Dovecot runs on the other two members
	token      string // first token from the most recent command that printed any
	lastToken  string // last token from that command; meant for another host if there were two
	secret     string // most recently printed Dovecot secret
	commands   int    // number of commands run

	killsCommands bool // kill each install command several times before letting it finish
}

// usersPassword is the password of every test user.
const usersPassword = "secret"

var (
	printedToken  = regexp.MustCompile(`(?m)^(mailraft(-host)?1\.\S+)$`)
	printedSecret = regexp.MustCompile(`(?m)^[A-Z2-7]{26}$`)
)

// mailboxHosts returns the machines that the docs call mbx1 and mbx2.
func (a *administrator) mailboxHosts() []string {
	if a.hasWitness {
		return allHosts[:2]
	}
	return []string{mbx1, mbx2}
}

// hostsByComment maps shell comments in the docs, such as "on mbx1", to the
// machines they refer to.
func (a *administrator) hostsByComment() map[string]string {
	return map[string]string{"on m2": "host2", "on another member": "host1", "on any member": "host1", "on a member": "host1",
		"on the active server": a.mailboxHosts()[0],
		"on the witness":       "host3", "on mbx1": a.mailboxHosts()[0], "on mbx2": a.mailboxHosts()[1]}
}

// runBlock runs the commands in a code block on host. A trailing comment can
// select another machine for its line, and a comment on its own line does so
// for the lines that follow.
func (a *administrator) runBlock(host, block string) {
	a.t.Helper()
	for line := range strings.Lines(block) {
		command, comment, _ := strings.Cut(strings.TrimSpace(line), "#")
		at := host
		for text, place := range a.hostsByComment() {
			if strings.Contains(comment, text) {
				at = place
			}
		}
		if command = strings.TrimSpace(command); command == "" {
			host = at
			continue
		}
		a.typeCommand(at, strings.NewReplacer("m2", "host2", "HOST:PORT", "192.0.2.11:8025").Replace(command))
	}
}

// typeCommand runs one command and fails the test if it fails. A prompt for a
// token is answered with a.token.
func (a *administrator) typeCommand(host, command string) string {
	a.t.Helper()
	if strings.HasPrefix(command, "swaks ") {
		host = "client" // any other machine can send a message
	}
	began := time.Now()
	answers := a.token + "\n"
	if strings.Contains(command, "dovecot setup --peer") {
		answers = a.secret + "\n" + answers
	}
	if strings.Contains(command, "host compare --try") {
		answers = usersPassword + "\n"
	}
	if a.killsCommands && installingCommand.MatchString(command) {
		a.killCommand(host, command, answers)
	}
	out, err := tryDebianHosts(answers, "run", host, "--", "bash", "-c", command)
	a.commands++
	a.t.Logf("%5.1fs  %s# %s\n%s", time.Since(began).Seconds(), host, command, out)
	if err != nil {
		a.t.Fatal(err)
	}
	if tokens := printedToken.FindAllString(out, -1); tokens != nil {
		a.token, a.lastToken = tokens[0], tokens[len(tokens)-1]
	}
	a.secret = cmp.Or(printedSecret.FindString(out), a.secret)
	return out
}

// awaitHealthy waits until "mailraft check" passes on all three members.
func (a *administrator) awaitHealthy() {
	a.t.Helper()
	for _, host := range allHosts {
		retry(a.t, func() error {
			_, err := tryDebianHosts("", "run", host, "--", "mailraft", "check")
			return err
		})
	}
}

var (
	retryTimeout  = 3 * time.Minute // limits each wait in a test
	retryInterval = 200 * time.Millisecond
)

// retry calls f until it succeeds, and fails the test after retryTimeout. The
// timeout is long because members restart one at a time.
func retry(t *testing.T, f func() error) {
	t.Helper()
	err := f()
	for end := time.Now().Add(retryTimeout); err != nil; err = f() {
		if time.Now().After(end) {
			t.Fatal(err)
		}
		time.Sleep(retryInterval)
	}
}
