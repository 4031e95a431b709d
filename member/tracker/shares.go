package tracker

import (
	"math"

	"mailraft/fsm/params"
	"mailraft/internal/mail"
)

// If the records are too large, the oldest ones are deleted. So a stranger could erase the history of all other mail,
// for example with messages that have a thousand long recipients. Therefore each network of strangers has a daily
// share of the space. Its further messages of that day are only in the log, and in the state until they expire.

// dailyShares is the number of daily shares in the space of the records, which are usually kept for as many days.
const dailyShares = 30

// shares counts the records of strangers on one day. It is only in memory, so a restart gives each network a new share.
type shares struct {
	day  mail.Time
	size int64 // of each share, in bytes
	used map[mail.Client]share
}

// share is what one network has used of its share.
type share struct {
	bytes int64
	last  mail.Time // when the last message with a record was accepted
}

// mayRecord reports whether a message gets a record. isFirst is false if an earlier call was about the same message, so
// that a message that has a record also gets its outcomes. The caller must hold following.
func (t *Tracker) mayRecord(id mail.ID, client mail.Client, bytes int, isFirst bool) bool {
	if client.Kind != mail.StrangerClient {
		return true
	}

	if day := id.Time().Truncate(params.Day); day > t.shares.day {
		const anySize = math.MaxInt64 / 2 // for the limit that applies while the disk has room
		t.shares = shares{day: day, size: t.SizeMax(anySize) / dailyShares, used: map[mail.Client]share{}}
	}

	used := t.shares.used[client]
	if used.bytes > t.shares.size {
		return !isFirst && id.Time() <= used.last
	}

	if isFirst {
		used = share{bytes: used.bytes + int64(bytes), last: id.Time()}
		t.shares.used[client] = used
	}
	if used.bytes > t.shares.size {
		t.Logger.Warn("network has exceeded its daily quota of tracking records", "network", client.Name)
	}
	return true
}
