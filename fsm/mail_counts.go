package fsm

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// maxMailCountSkew is how far in the future a mail count can be dated. A member
// that can't reach a quorum dates its counts by its own clock. If that clock is
// far ahead, the counts might otherwise not expire for years.
const maxMailCountSkew = time.Hour

// recordMailCounts applies MailCounts, a member's report of how much mail it
// handled each minute, and deletes expired counts. The counts are replicated so
// that any member can show rates for the whole cluster, including members that
// are down. A duplicate entry overwrites the same rows, so nothing is counted
// twice.
func recordMailCounts(t *tables.Tx, c command.MailCounts) command.Result {
	if len(c.Counts) > command.MaxMailCounts {
		return command.Reject(501, "5.5.4", "too many mail counts (maximum %d)", command.MaxMailCounts)
	}
	oldest := t.Ago(tables.MailCountRetention)
	latest := t.Now().Add(maxMailCountSkew)
	for _, count := range c.Counts {
		if count.Minute >= oldest && count.Minute <= latest {
			t.PutMailCount(count)
		}
	}

	// Delete more rows than an entry can add, so that any backlog shrinks.
	var expired []tables.MailCount
	for count := range t.MailCounts(0, oldest) {
		expired = append(expired, count)
		if len(expired) == 2*command.MaxMailCounts {
			break
		}
	}
	for _, count := range expired {
		t.DeleteMailCount(count)
	}
	return command.Result{}
}
