package pair

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// This file is the side of the administrator's commands. They reach the service through its files; request.go has the other side.
//
// The commands concern a mailbox that is suspended, which the service no longer copies because it is damaged, and quarantined mail,
// which has vanished from the active server and is kept in a hidden folder.

// Control is the way to the service that runs on this host. Its methods that take a context wait for the service's next round.
type Control struct{ files stateDir }

// OpenControl returns an error unless the service has run on this host.
func OpenControl(ctx context.Context, s doveadm.Server) (Control, error) {
	layout, err := dovecot.ReadLayout(ctx, s)
	if err != nil {
		return Control{}, err
	}

	files := findStateDir(layout)
	if _, err := os.ReadDir(string(files)); err != nil {
		return Control{}, fmt.Errorf("run this command as root on the server that has the service mailraft-dovecot: %w", err)
	}
	return Control{files: files}, nil
}

// AffectedMailbox is a mailbox with mail that its user does not have.
type AffectedMailbox struct {
	User        string
	IsSuspended bool
	Quarantined int // messages that are kept until an administrator decides
	Accepted    int // messages whose loss was accepted, and that have not expired yet
}

// ListMailboxes returns the mailboxes that are suspended or have quarantined mail, as of their last round.
func (c Control) ListMailboxes() (list []AffectedMailbox, err error) {
	entries, err := os.ReadDir(string(c.files))
	for _, e := range entries {
		name, isCheckpoint := strings.CutSuffix(e.Name(), checkpointSuffix)
		user, _ := url.PathUnescape(name) // nameFile has made it
		if r := load[checkpoint](c.files, e.Name()); isCheckpoint && r.awaitsDecision() {
			list = append(list, AffectedMailbox{User: user, IsSuspended: r.isSuspended(), Quarantined: r.Quarantined, Accepted: r.Accepted})
		}
	}
	return list, err
}

// ListMessages returns the quarantined messages of a mailbox, and those that only its passive side has if it is suspended.
func (c Control) ListMessages(ctx context.Context, user string) ([]MissingMessage, error) {
	result, err := c.ask(ctx, user, listMissing)
	return result.Messages, err
}

// Recover gives a user the messages that ListMessages returns, except accepted ones, and ends a suspension. It returns their number.
func (c Control) Recover(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, recoverMissing)
	return result.Count, err
}

// Accept declares that the active server is right, and ends a suspension. The messages that Recover would give to the user stay hidden,
// and expire after 30 days. Accept returns their number.
func (c Control) Accept(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, acceptLoss)
	return result.Count, err
}

// RecoverAccepted undoes Accept, and returns the number of messages.
func (c Control) RecoverAccepted(ctx context.Context, user string) (int, error) {
	result, err := c.ask(ctx, user, recoverAccepted)
	return result.Count, err
}

// ask hands a request to the service, and waits for the answer.
func (c Control) ask(ctx context.Context, user string, wanted request) (answer, error) {
	awaitsDecision := func() bool {
		r := load[checkpoint](c.files, nameFile(user, checkpointSuffix))
		return r.awaitsDecision()
	}
	if !awaitsDecision() {
		return answer{}, fmt.Errorf(`no mailbox %s is suspended or has quarantined mail; "mailraft dovecot quarantine" lists them`, user)
	}

	id := rand.Text()
	if err := store(c.files, nameFile(user, requestSuffix), pendingRequest{ID: id, Wanted: wanted}); err != nil {
		return answer{}, err
	}
	defer c.removeRequest(user, id)

	for {
		// The service writes the answer before it records the end of a suspension, so the answer is read last.
		isPending, isNeeded := loadRequest(c.files, user).ID == id, awaitsDecision()
		result := load[answer](c.files, nameFile(user, answerSuffix))

		switch {
		case result.ID == id && result.Failure != "":
			return result, fmt.Errorf("mailbox %s: %s", user, result.Failure)
		case result.ID == id:
			return result, nil
		case !isPending:
			return answer{}, fmt.Errorf("another command about the mailbox %s has replaced this one; repeat it afterwards", user)
		case !isNeeded: // a suspension can also end by itself
			return answer{}, nil
		}

		if !await.Sleep(ctx, time.Second/2) {
			return answer{}, errors.New(`interrupted; "mailraft dovecot quarantine" shows what is left to do`)
		}
	}
}

// removeRequest removes the files of a request, unless another one has replaced it. A request without an answer would decide
// about the next damage too.
func (c Control) removeRequest(user, id string) {
	if loadRequest(c.files, user).ID == id && c.files.remove(nameFile(user, requestSuffix)) == nil {
		_ = c.files.remove(nameFile(user, answerSuffix)) // the next answer replaces it
	}
}

// CleanedFolders returns the folders in which a message that vanishes counts as deleted.
func (c Control) CleanedFolders() []string { return load[[]string](c.files, cleanedFile) }

// SetCleanedFolders replaces the list of folders in which a message that vanishes counts as deleted. It applies to all users.
func (c Control) SetCleanedFolders(names []string) error { return store(c.files, cleanedFile, names) }
