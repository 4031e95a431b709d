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

// ChangeDatabase applies a command that adds, modifies or removes a mailbox
// database, or that reports on its copies. See command.DatabaseChange for the
// operations.
//
// Changes are staged in a databaseEdit and written at the end, so a rejected
// command has no effect. The result's Text contains any warnings for the
// administrator, one per line. For ops.Put, the result also includes the
// updated database.
func ChangeDatabase(t *tables.Tx, c command.DatabaseChange) command.Result {
	d, ok := t.Database(c.Name)
	switch {
	case c.IfVersion != 0 && c.IfVersion != t.VersionOf(ops.Database, c.Name):
		return command.Outdated
	case !ok && c.Op != ops.Put:
		return command.Reject(550, "5.1.0", "database %q not found", c.Name)
	case !ok:
		if r := checkDatabaseName(c.Name); r != nil {
			return command.Result{Rejected: r}
		}
		d.Name = c.Name
		// If the name has been used before, continue its activation numbers.
		// Late delivery reports may still carry the old ones.
		d.Activation, _ = t.LastActivation(c.Name)
	case c.Op == ops.Remove:
		return removeDatabase(t, d)
	}

	e := &databaseEdit{Database: d}
	if r := applyOperation(t, e, c); r != nil {
		return command.Result{Rejected: r}
	}
	// Quarantined mail, wiped mailboxes and those that exist only on the active
	// copy (Unreplicated) are warnings that come from replication reports.
	// Without a second copy, no report would ever clear them.
	if len(e.Copies) < 2 {
		e.Quarantine, e.ReplicationOf(e.Active).Unreplicated = nil, nil
		e.WipedMailboxes = 0
	}

	updateReplicationRecords(t, &e.Database)
	t.PutDatabase(e.Database)

	// Delete the rows that belong to removed copies. Putting nil deletes a row.
	pruneHealth(t, e.Database)
	pruneServers(t, e.Database)
	for _, name := range c.RemoveCopies {
		t.PutCompared(e.Name, name, nil)
		// A copy's set of healthy mailboxes has its own row, which its
		// replication record refers to by HealthyDigest. Keep the row if the
		// record survived, as it does when this command added the copy back at
		// the same address.
		if e.ReplicationOf(name).HealthyDigest == 0 {
			t.PutHealthyMailboxes(e.Name, name, nil)
		}
	}

	result := command.Result{Count: 1, Text: strings.Join(e.warnings, "\n")}
	if c.Op == ops.Put {
		result.Database = &e.Database
	}
	return result
}

// databaseName matches a valid database name. Names are restricted because
// they're used in keys, queue names and paths.
var databaseName = regexp.MustCompile(`^[\w.-]{1,64}$`)

func checkDatabaseName(name string) *mail.Reply {
	if !databaseName.MatchString(name) {
		return mail.Replyf(501, "5.5.4", "invalid database name %q: use 1 to 64 letters, digits, dots, hyphens or underscores", name)
	}
	return nil
}

func checkTestMailbox(address string) *mail.Reply {
	if a, err := mail.ParseAddress(address); address != "" && (err != nil || a.Domain == "") {
		return mail.Replyf(501, "5.1.3", "invalid test mailbox %q: expected an address such as mailraft-test@example.org", address)
	}
	return nil
}

// databaseEdit holds a database's pending changes and any warnings for the
// administrator.
type databaseEdit struct {
	tables.Database
	warnings []string
}

func (e *databaseEdit) warnf(format string, a ...any) {
	e.warnings = append(e.warnings, fmt.Sprintf(format, a...))
}

// applyOperation applies c to e, or returns a rejection. It handles every
// operation except ops.Remove.
func applyOperation(t *tables.Tx, e *databaseEdit, c command.DatabaseChange) *mail.Reply {
	switch c.Op {
	case ops.Put:
		return putDatabase(t, e, c)
	case ops.Report:
		return reportCopies(t, e, c)
	case ops.CatchUp:
		e.CatchUpDeadline = 0
		if c.Wait > 0 {
			e.CatchUpDeadline = t.Now().Add(c.Wait.Std())
		}
		recordSwitchoverPhase(t, e, c)
		return nil
	case ops.Switchover:
		e.CatchUpDeadline, e.SwitchoverDeadline = 0, 0
		if c.Wait > 0 {
			e.SwitchoverDeadline = t.Now().Add(c.Wait.Std())
		}
		recordSwitchoverPhase(t, e, c)
		return nil
	case ops.Shutdown, ops.Boot:
		return recordReboot(t, e, c)
	case ops.SuspendActivation:
		// Vacated marks the suspension as part of a server's maintenance, so
		// that ending the maintenance doesn't lift one that was set manually.
		stop := &tables.Stop{At: t.Now(), By: c.By, Reason: tables.Sanitize(c.Reason), Vacated: c.Vacate}
		return e.setSuspended(c.Copies, stop)
	case ops.ResumeActivation:
		return e.setSuspended(c.Copies, nil)
	default:
		return mail.Replyf(501, "5.5.4", "unknown operation %q", c.Op)
	}
}

// putDatabase applies ops.Put, which updates a database's settings and removes,
// adds or replaces copies. If the database has no copies yet, the first one
// added becomes active, with the next activation number.
func putDatabase(t *tables.Tx, e *databaseEdit, c command.DatabaseChange) *mail.Reply {
	// A nil setting in c leaves the current value unchanged.
	e.Verify = *cmp.Or(c.Verify, &e.Verify)
	e.TestMailbox = *cmp.Or(c.TestMailbox, &e.TestMailbox)
	if r := checkTestMailbox(e.TestMailbox); r != nil {
		return r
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
	return checkDistinctAddresses(&e.Database)
}

// removeDatabase deletes a database and its related rows. It fails if the
// directory, queued mail or an open resubmit request still refers to the
// database.
func removeDatabase(t *tables.Tx, d tables.Database) command.Result {
	if ref := findDatabaseReference(t, d.Name); ref != "" {
		return command.Reject(550, "5.5.0", "database %s is used by %s", d.Name, ref)
	}
	if hasQueuedMail(t, d.Name) {
		return command.Reject(550, "5.5.0", "database %s still has queued mail; deliver or delete it first", d.Name)
	}
	for r := range t.OpenRequests() {
		if r.Parent == 0 && tables.SameName(r.Database, d.Name) { // skip shadow requests, which only keep counts for their parent
			return command.Reject(550, "5.5.0", "resubmit request %s for database %s is %s; wait for it to finish or cancel it",
				r.Name(), d.Name, r.State)
		}
	}
	t.DeleteDatabase(d)
	// Don't let a future database with the same name inherit suspended queues.
	// There's one queue for new mail and one for resubmitted mail.
	for _, queue := range mail.DatabaseQueues(d.Name) {
		t.DeleteSuspension(queue)
	}
	// Putting nil deletes a row.
	t.PutHealth(d.Name, nil)
	t.PutServers(d.Name, nil)
	for _, c := range d.Copies {
		t.PutHealthyMailboxes(d.Name, c.Name, nil)
		t.PutCompared(d.Name, c.Name, nil)
	}
	return command.ChangedOne
}

// findDatabaseReference describes a domain or mailbox that refers to the named
// database, such as "domain example.org". It returns "" if there isn't one.
func findDatabaseReference(t *tables.Tx, name string) string {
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

// hasQueuedMail reports whether any member has mail queued for the named
// database, including suspended mail. If the database were removed, that mail
// would never be delivered or expire.
//
// We don't need to check groups that are still being expanded. They expand to
// mailboxes, which findDatabaseReference covers.
func hasQueuedMail(t *tables.Tx, name string) bool {
	for _, queue := range mail.DatabaseQueues(name) {
		// Parked mail can't be attempted at the moment. All other mail is
		// listed by QueueEntries, under the member that will deliver it.
		if t.HasParked(queue) {
			return true
		}
		for m := range t.Members() {
			for range t.QueueEntries(m.ID, queue) {
				return true
			}
		}
	}
	return false
}
