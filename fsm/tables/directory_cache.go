package tables

import (
	"sync"

	"mailraft/internal/directory"
)

// directoryCache caches the lookups needed to route and deliver mail. Each
// recipient takes several, and most mail goes to a few domains and to addresses
// we've seen before. A group is stored as numbered versions, and only the
// current number is cached.
//
// The cache can't go stale, because it's part of Settings, and Tx discards the
// cached Settings whenever it changes one of these rows. The fields are
// exported so that package fsm's tests can check this.
type directoryCache struct {
	Domains   cache[directory.Domain]
	Mailboxes cache[directory.Mailbox]
	Groups    cache[uint64]
	Databases cache[Database]
	NextHops  cache[directory.NextHop]

	Applications    cache[directory.Application]
	AllApplications cache[[]directory.Application] // has a single entry
}

// lookupCache returns the cache in t.CachedSettings. If the settings have been
// discarded or not yet loaded, it returns an empty throwaway cache.
func (t Tables) lookupCache() *directoryCache {
	if t.CachedSettings == nil {
		return new(directoryCache)
	}
	return &t.CachedSettings.Lookups
}

// maxCache is the maximum number of entries per cache. A full cache is cleared.
// We cache negative results too, so without a limit any sender could grow it
// indefinitely.
const maxCache = 10_000

// cache memoizes one kind of lookup by name. It's safe for concurrent use.
type cache[T any] struct {
	Mu      sync.Mutex
	Results map[string]cached[T]
}

type cached[T any] struct {
	Row T
	Ok  bool
}

// get returns the cached result for name. On a miss, it calls read without
// holding the lock and caches the result.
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
	if c.Results == nil || len(c.Results) >= maxCache {
		c.Results = map[string]cached[T]{}
	}
	c.Results[name] = result
	return result.Row, result.Ok
}
