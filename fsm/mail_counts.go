package fsm

import (
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// mailCountsAhead is how far in the future a count may be. Without a quorum, a member counts by its own
// clock. If that clock is far ahead, its rows would stay for years.
const mailCountsAhead = time.Hour

// recordMailCounts applies MailCounts, with which a member reports how much mail it has handled per
// minute. The counts are replicated so that any member can show the rates of the whole cluster, including
// members that are down. Expired counts are deleted here, too. A repeated entry writes the same rows
// again, so nothing is counted twice.
func recordMailCounts(t *tables.Tx, c command.MailCounts) command.Answer {
	if len(c.Counts) > command.MailCountsMax {
		return command.Refuse(501, "5.5.4", "too many mail counts (maximum %d)", command.MailCountsMax)
	}
	oldest := t.Ago(tables.MailCountsKept)
	latest := t.Now().Add(mailCountsAhead)
	for _, count := range c.Counts {
		if count.Minute >= oldest && count.Minute <= latest {
			t.PutMailCount(count)
		}
	}

	// An entry can delete more rows than it can add, so a backlog of expired rows shrinks.
	var expired []tables.MailCount
	for count := range t.MailCounts(0, oldest) {
		expired = append(expired, count)
		if len(expired) == 2*command.MailCountsMax {
			break
		}
	}
	for _, count := range expired {
		t.DeleteMailCount(count)
	}
	return command.Answer{}
}
