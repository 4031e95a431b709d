package frontend

import (
	"errors"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// If a client sends several commands without waiting for the replies (RFC 2920), the front
// end sends them to the member, the server behind it, in one write. So a message with many
// recipients does not cost a round trip for each recipient. The front end reads each reply when
// the client's session reaches the command.
//
// The risk is that the front end rejects a command that it has already sent on. If the member
// accepts that command, the message would go to a recipient that the client believes to be
// rejected. So the transaction is given up in this case (errOutOfStep).

// startMessage is an empty chunk. It asks whether the member takes a message now, before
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
		// The session has skipped this command, because the front end has rejected it. The
		// member must have rejected it, too.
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
