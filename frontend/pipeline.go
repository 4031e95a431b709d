package frontend

import (
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// If a client sends several commands without waiting for the replies, the front end
// sends them to the member in one write, because each round trip costs time. It reads
// each reply when the session reaches the command.

// startMessage is a command that asks whether the member accepts the message, before
// the client may send it.
const startMessage = "BDAT 0"

// errOutOfStep means that the member has accepted a command that the front end has
// rejected, or that the client has not sent.
var errOutOfStep = errors.New("the member has accepted more than the client was told")

// recipientCommands returns the command for a recipient, and the commands that the
// client has already sent after it.
func recipientCommands(to smtpd.Recipient) []string {
	commands := append([]string{to.Command}, to.Behind...)
	if to.Message {
		commands = append(commands, startMessage)
	}
	return commands
}

// exchange returns the reply to the first of the commands. It sends the commands,
// unless they were already sent with an earlier one.
func (t *transaction) exchange(timeout time.Duration, commands ...string) (*mail.Reply, error) {
	for len(t.unanswered) > 0 && t.unanswered[0] != commands[0] {
		// The front end has rejected this command, so the member must have rejected
		// it, too.
		r, err := t.readReply(timeout)
		if err != nil {
			return nil, err
		}
		if r.Code/100 == 2 {
			return nil, errOutOfStep
		}
	}
	if len(t.unanswered) == 0 {
		for _, c := range commands {
			t.stream.addCommand(c)
		}
		t.unanswered = commands
	}
	return t.readReply(timeout)
}

// readReply returns the reply to the first unanswered command. A 421 reply is returned
// as an error, because the member closes the connection.
func (t *transaction) readReply(timeout time.Duration) (*mail.Reply, error) {
	r, err := t.stream.readReply(timeout)
	t.unanswered = t.unanswered[1:]
	if err == nil && r.Code == 421 {
		return nil, r
	}
	return r, err
}
