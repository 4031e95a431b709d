package tables

import (
	"sync"

	"mailraft/internal/directory"
)

// directoryCache remembers the results of lookups in the directory of domains, mailboxes and groups. Each
// recipient needs several lookups, and most mail is for few domains, and for addresses that had mail
// before. For groups the cache only remembers which addresses are none. Each delivery also needs its database
// and its next hop.
//
// The cache is part of Settings, which are replaced when one of these rows changes, so it is never stale.
type directoryCache struct {
	Mu        sync.Mutex
	Domains   map[string]cached[directory.Domain]
	Mailboxes map[string]cached[directory.Mailbox]
	Groups    map[string]struct{} // addresses that are not groups
	Databases map[string]cached[Database]
	NextHops  map[string]cached[directory.NextHop]
}

type cached[T any] struct {
	Row T
	Ok  bool
}

// cacheMax limits each of the maps. Lookups of unknown addresses are remembered,
// too, so anyone who sends mail can make the maps grow.
const cacheMax = 10_000

// lookUp returns a result from one of the maps of the cache, or calls read and
// remembers its result.
func lookUp[T any](c *directoryCache, results *map[string]cached[T], name string, read func() (T, bool)) (T, bool) {
	c.Mu.Lock()
	result, known := (*results)[name]
	c.Mu.Unlock()
	if known {
		return result.Row, result.Ok
	}
	result.Row, result.Ok = read()
	c.Mu.Lock()
	defer c.Mu.Unlock()
	if *results == nil || len(*results) >= cacheMax {
		*results = map[string]cached[T]{}
	}
	(*results)[name] = result
	return result.Row, result.Ok
}

func (c *directoryCache) isKnownNoGroup(name string) bool {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	_, ok := c.Groups[name]
	return ok
}

func (c *directoryCache) rememberNoGroup(name string) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	if c.Groups == nil || len(c.Groups) >= cacheMax {
		c.Groups = map[string]struct{}{}
	}
	c.Groups[name] = struct{}{}
}
