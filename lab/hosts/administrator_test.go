//go:build e2e

package hosts

import (
	"cmp"
	"regexp"
	"strings"
	"testing"
	"time"
)

// administrator types the commands of the documents on the machines.
type administrator struct {
	t          *testing.T
	hasWitness bool   // host3 is a witness, and the mailbox servers run on the two other members
	token      string // the first one of the last command that has printed tokens
	lastToken  string // the last one of that command, which is for another host if there are two
	secret     string // of Dovecot, the last one that a command has printed
	commands   int    // number of typed commands

	killsCommands bool // each installing command is killed several times before it may end
}

// usersPassword is the password of all users of the tests' sites.
const usersPassword = "secret"

var (
	printedToken  = regexp.MustCompile(`(?m)^(mailraft(-host)?1\.\S+)$`)
	printedSecret = regexp.MustCompile(`(?m)^[A-Z2-7]{26}$`)
)

// mailboxHosts returns the machines that the documents call mbx1 and mbx2.
func (a *administrator) mailboxHosts() []string {
	if a.hasWitness {
		return allHosts[:2]
	}
	return []string{mbx1, mbx2}
}

// places maps comments in the documents to the machine on which a command is typed.
func (a *administrator) places() map[string]string {
	return map[string]string{"on m2": "host2", "on another member": "host1", "on any member": "host1", "on a member": "host1",
		"on the active server": a.mailboxHosts()[0],
		"on the witness":       "host3", "on mbx1": a.mailboxHosts()[0], "on mbx2": a.mailboxHosts()[1]}
}

// play types the commands of a code block on a machine. A comment can name another machine for its
// line, or for all lines below it.
func (a *administrator) play(host, block string) {
	a.t.Helper()
	for line := range strings.Lines(block) {
		command, comment, _ := strings.Cut(strings.TrimSpace(line), "#")
		at := host
		for text, place := range a.places() {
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

// typeCommand types one command. If it asks for a token, it gets the last one that was printed.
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

// awaitHealthy waits until all three members are up and nothing is wrong.
func (a *administrator) awaitHealthy() {
	a.t.Helper()
	for _, host := range allHosts {
		retry(a.t, func() error {
			_, err := tryDebianHosts("", "run", host, "--", "mailraft", "check")
			return err
		})
	}
}

// retryTime limits each wait of a test.
var retryTime = 3 * time.Minute

// retry retries f for retryTime, because the members restart one after the other.
func retry(t *testing.T, f func() error) {
	t.Helper()
	err := f()
	for end := time.Now().Add(retryTime); err != nil; err = f() {
		if time.Now().After(end) {
			t.Fatal(err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}
