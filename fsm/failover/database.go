package failover

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Database applies DatabaseChange, with which an operator adds, changes or removes a mailbox database: a
// group of mailboxes that is stored on one or more mailbox servers, its copies. The change is made on a
// databaseEdit and written at the end, so a refused command changes nothing. Answer.Text has the warnings
// for the operator, one on each line.
func Database(t *tables.Tx, c command.DatabaseChange) command.Answer {
	d, ok := t.Database(c.Name)
	switch {
	case !ok && c.Op != ops.Put:
		return command.Refuse(550, "5.1.0", "database %q not found", c.Name)
	case !ok && !databaseName.MatchString(c.Name):
		return command.Refuse(501, "5.5.4", "invalid database name %q: use 1 to 64 letters, digits, dots, hyphens or underscores", c.Name)
	case !ok:
		d.Name = c.Name
		d.Activation, _ = t.LastActivation(c.Name)
	case c.Op == ops.Remove:
		return removeDatabase(t, d)
	}

	e := &databaseEdit{Database: d}
	if r := changeDatabase(t, e, c); r != nil {
		return command.Answer{Refused: r}
	}
	if len(e.Copies) < 2 { // no report could end the warnings any more
		e.Quarantine, e.ReplicationOf(e.Active).Unreplicated = nil, nil
	}

	recordProgress(t, &e.Database)
	t.PutDatabase(e.Database)

	// Delete the rows of copies that are gone.
	dropOldHealth(t, e.Database)
	dropOldServers(t, e.Database)
	for _, name := range c.RemoveCopies {
		t.PutCompared(e.Name, name, nil)
		if e.ReplicationOf(name).HealthyDigest == 0 { // otherwise the command has not removed it
			t.PutHealthyMailboxes(e.Name, name, nil)
		}
	}

	answer := command.Answer{Count: 1, Text: strings.Join(e.warnings, "\n")}
	if c.Op == ops.Put {
		answer.Database = &e.Database
	}
	return answer
}

// databaseName matches the valid names of databases. They are restricted because they become part of keys,
// queue names and paths.
var databaseName = regexp.MustCompile(`^[\w.-]{1,64}$`)

func isTestMailbox(address string) bool {
	a, err := mail.ParseAddress(address)
	return err == nil && a.Domain != ""
}

// databaseEdit is a database that is being changed, with the warnings for the operator.
type databaseEdit struct {
	tables.Database
	warnings []string
}

func (e *databaseEdit) warnf(format string, a ...any) {
	e.warnings = append(e.warnings, fmt.Sprintf(format, a...))
}

func changeDatabase(t *tables.Tx, e *databaseEdit, c command.DatabaseChange) *mail.Reply {
	switch c.Op {
	case ops.Put:
		return putDatabase(t, e, c)
	case ops.Report:
		return reportCopies(t, e, c)
	case ops.CatchUp:
		e.CatchUp = 0
		if c.Wait > 0 {
			e.CatchUp = t.Now().Add(c.Wait.Std())
		}
		recordPhase(t, e, c)
		return nil
	case ops.Switchover:
		e.CatchUp, e.Switchover = 0, 0
		if c.Wait > 0 {
			e.Switchover = t.Now().Add(c.Wait.Std())
		}
		recordPhase(t, e, c)
		return nil
	case ops.Shutdown, ops.Boot:
		return recordReboot(t, e, c)
	case ops.SuspendActivation:
		// No automatic failover may choose these copies. Vacate says that their server was cleared for maintenance.
		stop := &tables.Stop{At: t.Now(), By: c.By, Reason: tables.Short(c.Reason), Vacated: c.Vacate}
		return e.setSuspended(c.Copies, stop)
	case ops.ResumeActivation:
		return e.setSuspended(c.Copies, nil)
	default:
		return mail.Replyf(501, "5.5.4", "unknown operation %q", c.Op)
	}
}

// putDatabase changes the settings and the copies of a database.
func putDatabase(t *tables.Tx, e *databaseEdit, c command.DatabaseChange) *mail.Reply {
	e.Verify = *cmp.Or(c.Verify, &e.Verify)
	e.TestMailbox = *cmp.Or(c.TestMailbox, &e.TestMailbox)
	if e.TestMailbox != "" && !isTestMailbox(e.TestMailbox) {
		return mail.Replyf(501, "5.1.3", "invalid test mailbox %q: expected an address such as mailraft-test@example.org", e.TestMailbox)
	}
	if r := removeCopies(e, c.RemoveCopies); r != nil {
		return r
	}
	for i, n := range c.Copies {
		if slices.ContainsFunc(c.Copies[:i], func(other tables.Copy) bool { return other.Name == n.Name }) {
			return mail.Replyf(501, "5.5.4", "copy %s of %s is specified twice", n.Name, e.Name)
		}
		put := setCopy
		if e.Copy(n.Name) == nil {
			put = addCopy
		}
		if r := put(t, e, n); r != nil {
			return r
		}
		e.warnings = append(e.warnings, safetynet.HoldWarnings(t.Params(), e.Name, n)...)
	}
	return checkDistinct(&e.Database)
}

// removeDatabase removes a database, unless the directory, queued mail or a resubmit
// request still needs it.
func removeDatabase(t *tables.Tx, d tables.Database) command.Answer {
	if user := findDatabaseUser(t, d.Name); user != "" {
		return command.Refuse(550, "5.5.0", "database %s is used by %s", d.Name, user)
	}
	if hasQueuedMail(t, d.Name) {
		return command.Refuse(550, "5.5.0", "database %s still has queued mail; deliver or delete it first", d.Name)
	}
	for r := range t.OpenRequests() {
		if r.Parent == 0 && tables.SameName(r.Database, d.Name) { // a request with a Parent is only a part of that one
			return command.Refuse(550, "5.5.0", "resubmit request %s for database %s is %s; wait for it to finish or cancel it",
				r.Name(), d.Name, r.State)
		}
	}
	t.DeleteDatabase(d)
	// A suspended queue must not suspend a later database of this name.
	for _, queue := range mail.DatabaseQueues(d.Name) {
		t.DeleteSuspension(queue)
	}
	t.PutHealth(d.Name, nil)
	t.PutServers(d.Name, nil)
	for _, c := range d.Copies {
		t.PutHealthyMailboxes(d.Name, c.Name, nil)
		t.PutCompared(d.Name, c.Name, nil)
	}
	return command.Changed
}

// findDatabaseUser returns a domain or mailbox that refers to the database, such as
// "domain example.org", or "" if there is none.
func findDatabaseUser(t *tables.Tx, name string) string {
	for d := range t.Domains() {
		if strings.EqualFold(d.Database, name) {
			return "domain " + d.Name
		}
	}
	for m := range t.Mailboxes() {
		if strings.EqualFold(m.Database, name) {
			return "mailbox " + m.Address
		}
	}
	return ""
}

// hasQueuedMail reports whether any member has queued mail for the database, including
// suspended mail. Without the database that mail would neither be delivered nor expire.
// Groups that are still being expanded do not count: their members are mailboxes, and
// findDatabaseUser finds those.
func hasQueuedMail(t *tables.Tx, name string) bool {
	for _, queue := range mail.DatabaseQueues(name) {
		if t.HasParked(queue) {
			return true
		}
		for m := range t.Members() {
			for range t.Due(m.ID, queue) {
				return true
			}
		}
	}
	return false
}
