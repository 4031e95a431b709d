package tables

import (
	"sync"

	"mailraft/internal/directory"
)

// directoryCache remembers the results of lookups in the directory of domains, mailboxes and groups. Each
// recipient needs several lookups, and most mail is for few domains, and for addresses that had mail
// before. For groups the cache only remembers the current version. Each delivery also needs its database
// and its next hop.
//
// The cache is part of Settings, which are replaced when one of these rows changes, so it is never stale.
type directoryCache struct {
	Domains   cache[directory.Domain]
	Mailboxes cache[directory.Mailbox]
	Groups    cache[uint64]
	Databases cache[Database]
	NextHops  cache[directory.NextHop]
}

// names returns the cache of the settings. If these are not cached, it returns an empty cache that serves one lookup.
func (t Tables) names() *directoryCache {
	if t.CachedSettings == nil {
		return new(directoryCache)
	}
	return &t.CachedSettings.Names
}

// cacheMax limits the size of each cache. Lookups of unknown addresses are remembered,
// too, so anyone who sends mail can make a cache grow.
const cacheMax = 10_000

// cache remembers the results of one kind of lookup, by name.
type cache[T any] struct {
	Mu      sync.Mutex
	Results map[string]cached[T]
}

type cached[T any] struct {
	Row T
	Ok  bool
}

// get returns the result for a name. If it is not known yet, get calls read and remembers its result.
func (c *cache[T]) get(name string, read func() (T, bool)) (T, bool) {
	c.Mu.Lock()
	result, known := c.Results[name]
	c.Mu.Unlock()
	if known {
		return result.Row, result.Ok
	}
	result.Row, result.Ok = read()
	c.Mu.Lock()
	defer c.Mu.Unlock()
	if c.Results == nil || len(c.Results) >= cacheMax {
		c.Results = map[string]cached[T]{}
	}
	c.Results[name] = result
	return result.Row, result.Ok
}
