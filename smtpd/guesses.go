package smtpd

import (
	"strings"
	"sync"
	"time"
)

// This file protects SMTP AUTH against clients that guess passwords. Each failure delays the
// next reply more, and after too many failures passwords are no longer checked.

const (
	// guessWindow is the time for which a failed attempt is counted. The count is reset for
	// a whole window at a time, so an attempt can count for up to twice this time.
	guessWindow = 30 * time.Minute
	// guessesMax is the number of failed attempts from an address after which passwords are not
	// checked.
	guessesMax = 20
	// networkGuessesMax limits the failed attempts from a whole network (IPv4 /24 or IPv6
	// /48), because one attacker may have all its addresses.
	networkGuessesMax = 200
	// guessesKept limits the memory: a window with more keys ends early.
	guessesKept = 1 << 16
	// guessDelays limits the delay of a negative reply, as a multiple of Config.GuessDelay.
	guessDelays = 8
	// knownWindow is the time for which a successful attempt is remembered.
	knownWindow = 24 * time.Hour
)

// guesses counts failed authentications for each address and each network, but not for each
// user name: otherwise anybody could lock out a user.
//
// Several users may share an address. So if a user has recently logged in from an address,
// attempts by that user from there have a count of their own, and the failures of other
// users do not block them.
type guesses struct {
	mu    sync.Mutex
	fails tally // failed attempts by address, by network, or by pair of address and name
	known tally // pairs of address and name with a successful attempt
}

// attempt is an authentication in progress. It counts as failed until the result is known.
// Otherwise, a client could exceed the limit with simultaneous attempts.
type attempt struct {
	keys   []string // keys in guesses.fails that count the attempt
	pair   string   // key for the address together with the name
	known  bool     // the user has recently logged in from the address
	delays int      // delay of the reply if it fails, as a multiple of Config.GuessDelay
}

// startAttempt counts an attempt as failed, in advance. It returns false if there were too many
// failures before. address is that of the client (for IPv6 its /64), and network is the /24 or /48
// around it.
func (g *guesses) startAttempt(address, network, name string, now time.Time) (a attempt, ok bool) {
	name = name[:min(len(name), heloMax)] // no user has a longer name
	name = strings.ToLower(name)          // Dovecot may ignore the case
	a.pair = "pair " + address + " " + name

	g.mu.Lock()
	defer g.mu.Unlock()
	g.fails.rotate(now, guessWindow)
	g.known.rotate(now, knownWindow)

	networkKey := "network " + network
	a.keys = []string{"address " + address, networkKey}
	a.known = g.known.count(a.pair) > 0
	if a.known {
		a.keys = []string{a.pair}
	}

	failed := g.fails.count(a.keys[0]) // from the address, or by the known user from there
	isNetworkBlocked := !a.known && g.fails.count(networkKey) >= networkGuessesMax
	if failed >= guessesMax || isNetworkBlocked {
		return a, false
	}

	for _, key := range a.keys {
		g.fails.add(key, 1)
	}
	a.delays = min(failed+1, guessDelays)
	return a, true
}

// recordSuccess remembers that the user has logged in from the address.
func (g *guesses) recordSuccess(a attempt, now time.Time) {
	g.withdrawAttempt(a)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.known.rotate(now, knownWindow)
	g.known.add(a.pair, 1)
}

// withdrawAttempt reverses startAttempt, for an attempt that has not failed.
func (g *guesses) withdrawAttempt(a attempt) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, key := range a.keys {
		g.fails.add(key, -1)
	}
}

// tally counts keys in two time windows: the current one and the previous one. Old counts
// expire with their window, so the keys need no timestamps.
type tally struct {
	current, previous map[string]int
	since             time.Time // start of the current window
}

// rotate starts a new window if the current one has ended or is full.
func (t *tally) rotate(now time.Time, window time.Duration) {
	switch age := now.Sub(t.since); {
	case t.current == nil || age >= 2*window:
		*t = tally{current: map[string]int{}, since: now}
	case age >= window || len(t.current) >= guessesKept:
		*t = tally{current: map[string]int{}, previous: t.current, since: now}
	}
}

func (t *tally) count(key string) int { return t.current[key] + t.previous[key] }

// add changes the count of a key in the current window. n may be negative. The count does
// not become negative: if the window has changed since the key was added, it is already
// forgotten.
func (t *tally) add(key string, n int) {
	t.current[key] += n
	if t.current[key] <= 0 {
		delete(t.current, key)
	}
}
