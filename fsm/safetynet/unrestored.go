package safetynet

import (
	"cmp"
	"slices"
	"strings"

	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file decides which deliveries a failover has left unrestored. The warning
// in the status, the retention of that mail and "resubmit add --unrestored" all
// use the same test, so they can't disagree.

// maxUnrestoredRetention is how long unrestored mail is kept after its request has ended.
const maxUnrestoredRetention = 30 * params.Day

// activation checks deliveries against the request that an activation created.
type activation struct {
	*decider
	hasAliases bool // the request skipped addresses that have become aliases

	// wasResubmitted caches its answers for one message, so a large row isn't decoded once per recipient.
	origin   mail.ID
	repeated map[string]bool // by lowercase address
}

func loadActivation(t tables.Tables, root tables.Request, now mail.Time) *activation {
	d, _ := newDecider(t, &root, now) // only ResubmitTo can be refused, and activations don't set it
	hasAliases := slices.ContainsFunc(partsOf(t, root), func(r tables.Request) bool { return len(r.Aliases) > 0 })
	return &activation{decider: d, hasAliases: hasAliases}
}

// partsOf returns a request followed by its shadow requests.
func partsOf(t tables.Tables, root tables.Request) []tables.Request {
	return slices.AppendSeq([]tables.Request{root}, tables.LoadEach(slices.Values(root.Children), t.Request))
}

// isMissing reports whether the i-th recipient of m may lack the message, with
// no further attempt to come from the activation's request.
func (a *activation) isMissing(m *tables.Message, i int) bool {
	r, rc := a.request, &m.Recipients[i]
	if r.Owns(m) {
		return rc.Unrestored && rc.Held()
	}
	if !matches(a.Tables, r, m, i) || a.isSpared(rc) || a.isCopied(rc) {
		return false
	}

	isUnsent := r.UnsentFrom != 0 && rc.Done >= r.UnsentFrom
	if directory.IsAlias(a, rc.Address) {
		return (isUnsent || a.hasAliases) && !a.wasResubmitted(m, rc)
	}
	database, _ := directory.FindDatabase(a, rc.Address)
	return isUnsent && tables.SameName(database, rc.Database) && !a.wasResubmitted(m, rc)
}

// wasResubmitted reports whether any request has repeated a delivery since the
// activation. The activation's own attempts always count, because their
// failures are tracked by Recipient.Unrestored.
func (a *activation) wasResubmitted(m *tables.Message, rc *tables.Recipient) bool {
	if origin := tables.OriginOf(m); origin != a.origin {
		a.origin, a.repeated = origin, map[string]bool{}
		for again := range a.Resubmissions(origin) {
			for _, other := range again.Recipients {
				hasArrived := other.State == tables.Delivered && other.Activation >= a.request.Activation
				if hasArrived || a.request.Owns(again) {
					a.repeated[strings.ToLower(other.Address)] = true
				}
			}
		}
	}
	return a.repeated[strings.ToLower(rc.Address)]
}

// retainingActivations returns the activations whose unrestored mail must not expire.
func retainingActivations(t tables.Tables, now mail.Time) (all []*activation) {
	for r := range tables.LoadEach(t.IncompleteIDs(), t.Request) {
		if !r.Dismissed && (r.Open() || now < RetainedUntil(t.Params(), &r)) {
			all = append(all, loadActivation(t, r, now))
		}
	}
	return all
}

// UnrestoredFilter returns a function that reports whether a failover has left
// any recipient without a message, ignoring dismissed warnings.
func UnrestoredFilter(t tables.Tables, now mail.Time) func(*tables.Message) bool {
	retaining := retainingActivations(t, now)
	return func(m *tables.Message) bool {
		for i := range m.Recipients {
			if slices.ContainsFunc(retaining, func(a *activation) bool { return a.isMissing(m, i) }) {
				return true
			}
		}
		return false
	}
}

// RetainedUntil returns when the unrestored mail of an ended request is released.
func RetainedUntil(p params.Params, r *tables.Request) mail.Time {
	return r.Ended.Add(min(p.RequestRetention, maxUnrestoredRetention))
}

// limitToUnrestored narrows a new request to the interval that holds the mail of r.Unrestored.
func limitToUnrestored(t tables.Tables, r *tables.Request) *mail.Reply {
	root, _ := t.Request(r.Unrestored)
	if root.Activation == 0 || root.Parent != 0 {
		return mail.Replyf(550, "5.1.0",
			`request %d was not created by a failover; see "mailraft status" for the request number`, r.Unrestored)
	}

	r.Start = max(r.Start, root.Start)
	if root.Done() != 0 {
		r.End = min(r.End, root.Done()+1)
	}
	if r.Start >= r.End {
		return mail.Replyf(501, "5.5.4", "request %d has no mail in this interval; omit --start and --end", root.ID)
	}
	return nil
}

// settleUnsent is called when r has completed. If r covered everything that an
// activation left unsent, nobody needs to check those deliveries one by one anymore,
// and replicas of the active copy can count as complete again.
func settleUnsent(t *tables.Tx, r *tables.Request) {
	isFiltered := len(r.Recipients) > 0 || r.Sender != "" || r.NamesMessages() || r.Returned || r.ResubmitTo != ""
	hasSkipped := func(part tables.Request) bool { return part.Counts.Underway+part.Counts.Aliased > 0 }
	if r.Parent != 0 || r.Spared != nil || isFiltered || slices.ContainsFunc(partsOf(t.Tables, *r), hasSkipped) {
		return
	}

	for old := range tables.LoadEach(t.IncompleteIDs(), t.Request) {
		selectsIt := cmp.Or(r.Unrestored, old.ID) == old.ID && tables.SameName(cmp.Or(r.Database, old.Database), old.Database)
		// While old was open, --unrestored didn't select its unsent mail.
		if r.Unrestored != 0 && r.Created <= old.Ended {
			continue
		}
		if selectsIt && r.ID > old.ID && r.Start <= old.UnsentFrom && r.End >= old.End {
			t.EditRequest(old.ID).UnsentFrom = 0
			if d, _ := t.Database(old.Database); d.Request == old.ID {
				d.MissingFrom = 0
				t.PutDatabase(d)
			}
		}
	}
}
