package queue

import (
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"mailraft/deliver"
	"mailraft/internal/mail"
)

// A smart host's limits are shared by all of its mail. In order of due time, one
// refused sender's retries would soon use them up, and so could the DSNs that
// anyone can make us send. Both therefore wait on lists that yield to new mail:
//
//   - Retries go first in one of every turnsPerRetry turns, so that they can't
//     starve. Senders are hashed to lists that take turns among themselves
//     (stochastic fairness queueing).
//   - Outsiders' DSNs always go last.

const (
	turnsPerRetry = 4
	retryLists    = 64

	laterPrefix  = "<" // no mailbox starts with this
	outsiderDSNs = laterPrefix + ">"
)

// retryList returns the key of the i'th wait list for retries.
func retryList(i int) string { return laterPrefix + strconv.Itoa(i) }

// isLaterList reports whether a wait list's mail yields to new mail.
func isLaterList(list string) bool { return strings.HasPrefix(list, laterPrefix) }

// laterList returns the wait list on which j has to yield to new mail, or "" if it doesn't.
func (q *dueQuery) laterList(j *deliver.Job) string {
	isOutsiderDSN := j.IsDSN && !j.IsOwn
	isRetry := !slices.ContainsFunc(j.Recipients, func(r deliver.Recipient) bool { return r.Attempts == 0 })
	if j.Destination.Key.Kind() != mail.QueueRelay || !isOutsiderDSN && !isRetry {
		return ""
	}
	if hop, _ := q.v.NextHop(j.Destination.Addr); !hop.IsLimited() {
		return ""
	}

	if isOutsiderDSN {
		return outsiderDSNs
	}
	return retryList(int(xxhash.Sum64String(mail.WithoutDetail(j.ReversePath)) % retryLists))
}

// serveRetries adds jobs from the retry lists, starting after the last one that
// had any, until the query has limit jobs.
func (q *dueQuery) serveRetries(b *backlog, to deliver.Destination, limit int) {
	if to.Key.Kind() != mail.QueueRelay {
		return
	}
	first := b.nextRetry
	for n := range retryLists {
		i, before := (first+n)%retryLists, len(q.jobs)
		if len(b.waitLists[retryList(i)]) > 0 {
			q.serveWaitList(b, retryList(i), to, limit)
		}
		if len(q.jobs) > before {
			b.nextRetry = i + 1
		}
	}
}
