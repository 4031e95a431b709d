package directory

import (
	"cmp"
	"slices"

	"mailraft/internal/mail"
)

// Group expansion replaces each distribution group among a message's recipients
// with the group's members. (In this file, "member" always means a group
// member, not a cluster member.)
//
// Every resulting recipient is attributed to its "original", the first envelope
// recipient (RCPT TO address) that expanded to it. For example, suppose a
// message is sent to all@, a group that contains anna@ and the group sales@,
// which contains bob@. The recipients are anna@ and bob@, and the original of
// both is all@.
//
// A group may be too large for one Raft log entry, so expansion runs in bounded
// steps. Between steps, its state is stored with the message as a []GroupRef.
// The following rules hold across steps:
//
//   - Each group is fully expanded at most once per message, and each recipient
//     is added at most once.
//   - An original is marked "reached" once it yields any recipient, even a
//     failed or duplicate one. If it yields none, as when two groups contain
//     only each other, the original fails so that its mail doesn't vanish
//     silently. To find out, it revisits groups that were expanded for another
//     original, but only as far as their first recipient.
//   - Editing a group creates a new version. An expansion in progress keeps
//     using the version it started with, unless that version is deleted.

const (
	maxVia    = 16     // limit on the length of Resolved.Via, a recipient's chain of nested groups
	maxGroups = 10_000 // per message; bounds the state stored with it
)

// GroupRef tracks the expansion of one group. A message stores a list of
// GroupRefs until all of its groups have been expanded.
//
// Finished groups come first in the list, and are kept so that they aren't
// expanded again. The rest is a stack, whose last element is expanded next. It
// starts with one entry for each envelope recipient that's a group, in reverse
// order. A nested group is pushed on top of its parent and has the same
// Original.
type GroupRef struct {
	Address  string `cbor:"1,keyasint"`           // the group's normalized address; see Key
	Version  uint64 `cbor:"2,keyasint,omitempty"` // version being expanded; cleared once finished
	Next     int    `cbor:"3,keyasint,omitempty"` // index of the next member, or -1 (expanded) once finished
	Original string `cbor:"4,keyasint"`           // envelope recipient that resolved to the group
	Reached  bool   `cbor:"5,keyasint,omitempty"` // Original has yielded a recipient
	Detail   string `cbor:"6,keyasint,omitempty"` // such as "+news" for list+news@; passed on to the members' mailboxes
}

// expanded is the value of GroupRef.Next for a finished group.
const expanded = -1

// Expanded reports whether all of the group's members have been processed, in
// which case the message no longer needs that version of the group.
func (g GroupRef) Expanded() bool { return g.Next < 0 }

// Expand continues the expansion of groups, as returned by Resolve or an
// earlier call to Expand. It processes up to limit members and returns the new
// recipients. Expansion is complete when remaining is empty. seen must report
// whether the message already has a recipient with the given [Resolved.Key].
//
// Groups may contain each other, since each is expanded only once per message.
// An envelope recipient that expands to nothing but such a loop fails with
// status 5.4.6. Only a group's exact address keeps a copy; any other member
// that leads back to the group counts as a loop.
func Expand(l Lookup, groups []GroupRef, limit int, seen func(key string) bool) (resolved []Resolved, remaining []GroupRef) {
	return newExpansion(l, seen).run(groups, limit)
}

// expansion is the state of one step in the depth-first expansion of a
// message's groups.
type expansion struct {
	lookup       Lookup
	addedEarlier func(key string) bool // reports whether an earlier step returned the recipient; may be nil
	addedNow     map[string]bool       // keys of the recipients in resolved
	resolved     []Resolved            // recipients added in this step
	stack        []GroupRef            // unfinished groups; the last one is expanded next
	done         []GroupRef            // finished groups
	doneIndex    map[string]int        // positions in done, by group key
	startedBy    map[string]string     // for each group started so far, by key, the latest original to visit it
	reached      map[string]bool       // originals that have yielded at least one recipient
	members      map[string][]string   // cached members of the groups on the stack, by group key
}

func newExpansion(l Lookup, seen func(string) bool) *expansion {
	return &expansion{lookup: l, addedEarlier: seen, addedNow: map[string]bool{}}
}

// run processes up to limit group members. It returns this step's recipients,
// including any that Resolve added beforehand, and the state for the next step,
// which is nil if expansion is complete.
func (x *expansion) run(groups []GroupRef, limit int) ([]Resolved, []GroupRef) {
	if len(groups) == 0 { // most messages aren't addressed to any group
		return x.resolved, nil
	}
	x.startedBy = map[string]string{}
	x.doneIndex = map[string]int{}
	x.reached = map[string]bool{}
	x.members = map[string][]string{}
	for _, g := range groups {
		if g.Next != 0 { // already started; a group at 0 is recorded when expandTop reaches it
			x.startedBy[g.Address] = g.Original
		}
		if g.Reached {
			x.reached[g.Original] = true
		}
		if g.Expanded() {
			x.markDone(g)
		} else {
			x.stack = append(x.stack, g)
		}
	}

	limit = max(limit, 1) // always make progress
	for len(x.stack) > 0 && limit > 0 {
		limit -= x.expandTop(limit)
	}
	if len(x.stack) == 0 {
		return x.resolved, nil
	}
	remaining := append(x.done, x.stack...)
	// During a step, only x.reached is kept up to date. Save it for the next one.
	for i := range remaining {
		remaining[i].Reached = x.reached[remaining[i].Original]
	}
	return x.resolved, remaining
}

// expandTop processes the members of the group on top of the stack, stopping at
// the end of the group, at a nested group, or after limit members. It returns
// the number of members processed.
func (x *expansion) expandTop(limit int) int {
	ref := &x.stack[len(x.stack)-1]
	_, isRevisit := x.doneIndex[ref.Address]
	if ref.Next == 0 && x.canSkip(ref.Address, ref.Original) || isRevisit && x.reached[ref.Original] {
		x.pop()
		return 0
	}
	if isRevisit {
		limit = 1 // the next member may be enough
	}
	x.startedBy[ref.Address] = ref.Original

	// A deleted group becomes a failed recipient. Its member list is then
	// empty, so the code below finishes it like any other group.
	members, ok := x.loadMembers(ref)
	if !ok {
		x.add(Resolved{
			Original: ref.Original,
			Address:  ref.Address,
			Kind:     Failed,
			Via:      x.viaPath(len(x.stack) - 1),
			Reply:    mail.Replyf(550, "5.1.1", "Group no longer exists"),
		})
		x.reached[ref.Original] = true
	}

	via := x.viaPath(len(x.stack))
	count := 0
	for ref.Next < len(members) && count < limit {
		m := members[ref.Next]
		ref.Next++
		count++
		if x.addMember(m, *ref, via) {
			return count
		}
	}

	if ref.Next >= len(members) {
		x.markDone(GroupRef{Address: ref.Address, Next: expanded, Original: ref.Original})
		x.pop()
	}
	return count
}

// addMember resolves one member of parent and adds it to the recipients. If the
// member is a nested group that needs expanding, addMember pushes it onto the
// stack instead and returns true. That invalidates any pointers into x.stack.
func (x *expansion) addMember(text string, parent GroupRef, via []string) bool {
	original := parent.Original

	// The member resolves to either a recipient r or a group g. For a group, r
	// only holds the detail from the member's address.
	var r Resolved
	var g *Group
	a, err := mail.ParseAddress(text)
	key := Key(a)
	switch {
	case err != nil:
		r = Resolved{Address: text, Kind: Failed, Reply: mail.Replyf(553, "5.1.3", "Invalid address")}
	case key == parent.Address: // a group that includes itself means "forward and keep a copy"
		// If there's nowhere to keep a copy, skip this member. If the original
		// then yields no recipients at all, pop fails it.
		if r, g = resolveKeptCopy(x.lookup, a); r.Kind == Failed {
			return false
		}
	// Catch a repeated group before resolveAddress, which would load all of its
	// members.
	case x.canSkip(key, original):
		return false
	default:
		r, g = resolveAddress(x.lookup, a)
	}

	// Postmaster needs no entry, so a catch-all can both catch it and lead to it.
	// Like a group that includes itself, that keeps a copy.
	if g != nil && isPostmaster(a) && g.IsCatchAll() && x.leadsHere(g) {
		kept := findMatch(x.lookup, a).destination(x.lookup)
		kept.Original, kept.Via = original, via
		x.reached[original] = true
		x.add(kept)
	}

	switch {
	case g != nil && len(x.startedBy) < maxGroups:
		detail := cmp.Or(r.Detail, parent.Detail)
		x.stack = append(x.stack, GroupRef{Address: g.Key(), Version: g.Version, Original: original, Detail: detail})
		x.members[g.Key()] = g.Members
		return true
	case g != nil:
		r = Resolved{Address: g.Key(), Kind: Failed,
			Reply: mail.Replyf(550, "5.2.4", "Recipients expand to more than %d groups", maxGroups)}
	// Pass on the group's detail, so that list+news@ reaches anna+news@, unless
	// that address is invalid or has a mailbox entry of its own.
	case r.Kind == ToMailbox && r.Detail == "":
		r.Detail = UsableDetail(x.lookup, r.Address, parent.Detail)
	}

	r.Original, r.Via = original, via
	x.reached[original] = true
	x.add(r)
	return false
}

// resolveKeptCopy is like resolveAddress for a group's own address among its
// members. That normally means the mailbox of the same name. If there is none,
// the copy goes wherever the mail would go without the group: to the base
// address, an alias domain or a catch-all.
func resolveKeptCopy(l Lookup, a mail.Address) (Resolved, *Group) {
	if r := findListed(l, a).destination(l); r.Kind != Failed {
		return r, nil
	}
	return resolveAddress(withoutGroup{Lookup: l, key: Key(a)}, a)
}

// withoutGroup is a Lookup that hides one group.
type withoutGroup struct {
	Lookup
	key string
}

// Group implements Lookup.
func (l withoutGroup) Group(key string, version uint64) (Group, bool) {
	if key == l.key {
		return Group{}, false
	}
	return l.Lookup.Group(key, version)
}

// canSkip reports whether a group has been started, and original has no reason
// to revisit it.
func (x *expansion) canSkip(key, original string) bool {
	visitor, started := x.startedBy[key]
	return started && (visitor == original || x.reached[original])
}

// leadsHere reports whether g, or one of its direct members, is the current
// group or one of its parents.
func (x *expansion) leadsHere(g *Group) bool {
	open := map[string]bool{}
	for _, ref := range x.stack {
		if ref.Next > 0 {
			open[ref.Address] = true
		}
	}
	return open[g.Key()] || slices.ContainsFunc(g.Members, func(member string) bool { return open[AddressKey(member)] })
}

// markDone records a finished group, replacing any record of an earlier visit.
func (x *expansion) markDone(g GroupRef) {
	if i, ok := x.doneIndex[g.Address]; ok {
		x.done[i] = g
		return
	}
	x.doneIndex[g.Address] = len(x.done)
	x.done = append(x.done, g)
}

// pop removes the group on top of the stack. If that finishes an original that
// has yielded no recipients at all, pop adds a failed recipient so that the
// sender gets a bounce.
func (x *expansion) pop() {
	i := len(x.stack) - 1
	ref := x.stack[i]
	x.stack = x.stack[:i]
	delete(x.members, ref.Address)
	// Each original starts with one entry on the stack, so an entry directly
	// below with the same Original must be this group's parent.
	isNested := i > 0 && x.stack[i-1].Original == ref.Original
	if isNested || x.reached[ref.Original] {
		return
	}
	x.add(Resolved{Original: ref.Original, Address: ref.Address, Kind: Failed,
		Reply: mail.Replyf(550, "5.4.6", "Group has no members other than itself")})
}

// loadMembers returns a group's members, or false if the group no longer
// exists. If only ref's version has been deleted, it rewinds ref to the start
// of the current version. Members that were already added will then be skipped
// as duplicates.
func (x *expansion) loadMembers(ref *GroupRef) ([]string, bool) {
	if list, ok := x.members[ref.Address]; ok {
		return list, true
	}
	g, ok := x.lookup.Group(ref.Address, ref.Version)
	if !ok {
		if g, ok = x.lookup.Group(ref.Address, CurrentVersion); !ok {
			return nil, false
		}
		ref.Version, ref.Next = g.Version, 0
	}
	x.members[ref.Address] = g.Members
	return g.Members, true
}

// viaPath returns the chain of nested groups that led to the current position,
// outermost first, for use as Resolved.Via. It takes up to maxVia groups from
// x.stack[:n], skipping the entries at the bottom that belong to other envelope
// recipients. Pass len(x.stack) to include the top group, or one less to omit
// it.
func (x *expansion) viaPath(n int) []string {
	original := x.stack[len(x.stack)-1].Original
	first := n
	for first > 0 && x.stack[first-1].Original == original {
		first--
	}
	var via []string
	for _, g := range x.stack[first:min(n, first+maxVia)] {
		via = append(via, g.Address)
	}
	return via
}

func (x *expansion) add(r Resolved) {
	key := r.Key()
	if x.addedNow[key] || x.addedEarlier != nil && x.addedEarlier(key) {
		return
	}
	x.addedNow[key] = true
	x.resolved = append(x.resolved, r)
}
