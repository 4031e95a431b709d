package tables

import (
	"sync"

	"mailraft/internal/directory"
)

// directoryCache remembers the results of lookups in the directory, because most
// mail is for few domains, and for addresses that had mail before. For groups it
// only remembers which addresses are none.
type directoryCache struct {
	Mu        sync.Mutex
	Domains   map[string]cached[directory.Domain]
	Mailboxes map[string]cached[directory.Mailbox]
	Groups    map[string]struct{} // addresses that are not groups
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
func lookUp[T any](n *directoryCache, which *map[string]cached[T], name string, read func() (T, bool)) (T, bool) {
	n.Mu.Lock()
	f, known := (*which)[name]
	n.Mu.Unlock()
	if known {
		return f.Row, f.Ok
	}
	f.Row, f.Ok = read()
	n.Mu.Lock()
	defer n.Mu.Unlock()
	if *which == nil || len(*which) >= cacheMax {
		*which = map[string]cached[T]{}
	}
	(*which)[name] = f
	return f.Row, f.Ok
}

func (n *directoryCache) isKnownNoGroup(name string) bool {
	n.Mu.Lock()
	defer n.Mu.Unlock()
	_, ok := n.Groups[name]
	return ok
}

func (n *directoryCache) rememberNoGroup(name string) {
	n.Mu.Lock()
	defer n.Mu.Unlock()
	if n.Groups == nil || len(n.Groups) >= cacheMax {
		n.Groups = map[string]struct{}{}
	}
	n.Groups[name] = struct{}{}
}
