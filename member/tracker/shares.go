package tracker

import (
	"math"

	"mailraft/fsm/params"
	"mailraft/internal/mail"
)

// When the store is full, the oldest records are deleted. An untrusted client
// could exploit that to erase the history of all other mail, for example by
// sending messages with a thousand long recipient addresses each. To prevent
// this, each untrusted network has a daily quota. Messages over the quota don't
// get a record, so they can only be found in the log output and, until they
// expire, in the replicated state.

// quotaDivisor divides the store's size limit to give one network's daily
// quota. It matches the number of days that records are usually kept.
const quotaDivisor = 30

// dailyQuotas tracks the record space used by each untrusted network (an IPv4
// /24 or IPv6 /48) on one day. Messages accepted on earlier days are charged to
// this day too. The first untrusted message of a later day resets all quotas,
// as does a restart.
type dailyQuotas struct {
	day  mail.Time
	size int64 // quota per network, in bytes
	used map[mail.Client]quotaUsage

	// skipped lists the periods of earlier days in which each network was over
	// its quota. Updating a message from then mustn't give it a record.
	skipped map[mail.Client][]period
}

// period is the time between after and before, excluding both.
type period struct{ after, before mail.Time }

// startDay resets the quotas to size bytes for a new day. It remembers who was
// over quota for as long as records are usually kept.
func (q *dailyQuotas) startDay(day mail.Time, size int64) {
	skipped := map[mail.Client][]period{}
	for client, periods := range q.skipped {
		for _, p := range periods {
			if day.Sub(p.before) < quotaDivisor*params.Day {
				skipped[client] = append(skipped[client], p)
			}
		}
	}
	for client, used := range q.used {
		if used.bytes > q.size {
			skipped[client] = append(skipped[client], period{after: used.lastRecorded, before: q.day.Add(params.Day)})
		}
	}

	*q = dailyQuotas{day: day, size: size, used: map[mail.Client]quotaUsage{}, skipped: skipped}
}

// quotaUsage is one network's usage for the day.
type quotaUsage struct {
	bytes        int64
	lastRecorded mail.Time // acceptance time of the last message that got a record
}

// mayRecord applies the daily quota of the client that sent a message, and
// reports whether the message's record should be written. Only untrusted
// clients, which are identified by their network, have a quota. isNew is true
// for a new message, whose size in bytes is charged to the quota, and false for
// an update. t.followMu must be held.
func (t *Tracker) mayRecord(id mail.ID, client mail.Client, bytes int, isNew bool) bool {
	if client.Kind != mail.UntrustedClient {
		return true
	}

	if day := id.Time().Truncate(params.Day); day > t.quotas.day {
		// MaxSize takes the store's current size, and lowers the limit when the
		// disk is nearly full. The quota shouldn't shrink, so pretend that the
		// store is huge, which yields its normal limit, a fixed share of the
		// disk.
		const hugeSize = math.MaxInt64 / 2
		t.quotas.startDay(day, t.MaxSize(hugeSize)/quotaDivisor)
	}

	for _, p := range t.quotas.skipped[client] {
		if p.after < id.Time() && id.Time() < p.before {
			return false
		}
	}

	used := t.quotas.used[client]
	if used.bytes > t.quotas.size {
		// Over quota, only update the messages that already have a record, so
		// that those show their final outcome. New messages are added in order
		// of acceptance, so those are the ones accepted up to lastRecorded.
		return !isNew && id.Time() <= used.lastRecorded
	}

	if isNew {
		used = quotaUsage{bytes: used.bytes + int64(bytes), lastRecorded: id.Time()}
		t.quotas.used[client] = used
	}
	if used.bytes > t.quotas.size {
		t.Logger.Warn("network has exceeded its daily quota of tracking records", "network", client.Name)
	}
	return true
}
