package remote

import "time"

// quirk is something that a server can't do, so that trying it again on every
// connection would waste time or logins.
type quirk string

// quirkTable remembers each server's quirks for a while. It's safe for
// concurrent use.
type quirkTable struct {
	entries recipientLimits // only used for its expiry and bounded size
}

func (t *quirkTable) add(to target, q quirk, ttl time.Duration) {
	t.entries.set(to.dialAddress()+" "+string(q), 0, ttl)
}

func (t *quirkTable) has(to target, q quirk) bool {
	return t.entries.get(to.dialAddress()+" "+string(q)) == 0
}
