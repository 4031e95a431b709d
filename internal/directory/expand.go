package directory

import (
	"cmp"

	"mailraft/internal/mail"
)

// This file expands distribution groups: it replaces each group among the recipients of a message by its
// members. Here a member is always an address in a group, and not a server. A group can be too large for
// one Raft log entry. So the expansion runs in steps of limited size, and its progress is stored with the
// message as a list of GroupRef. The rules:
//
//  1. Each group is expanded once for a message, and each recipient is added once.
//  2. Each recipient is attributed to its "original": the address in the envelope that has led to it first.
//  3. An original is "reached" when it has led to a recipient, even to a failed or a repeated one. An
//     original that is not reached at the end fails, so that its mail does not vanish silently.
//  4. A group gets a new version when it is changed. The expansion stays with the version that it has found,
//     unless that version is deleted.

const (
	viaMax    = 16     // groups in Resolved.Via
	groupsMax = 10_000 // groups of one message, because they are stored with it
)

// GroupRef is a group to which a message is sent. It is stored with the message until all
// groups are expanded. The list of groups is a stack: the last one is expanded next, and nested
// groups come after the one that contains them. Expanded groups stay in the list, so that none
// is expanded twice.
type GroupRef struct {
	Address  string `cbor:"1,keyasint"`           // key of the group
	Version  uint64 `cbor:"2,keyasint,omitempty"` // version that is being expanded; 0 after that
	Next     int    `cbor:"3,keyasint,omitempty"` // position of the next member, or the constant expanded
	Original string `cbor:"4,keyasint"`           // recipient in the envelope
	Reached  bool   `cbor:"5,keyasint,omitempty"` // Original has led to a recipient
	Detail   string `cbor:"6,keyasint,omitempty"` // "+detail" of the address that has led to the group; its mailboxes inherit it
}

// expanded is the value of GroupRef.Next after the last member.
const expanded = -1

// Expanded reports whether all members of the group were added, so that its version is not needed
// any more.
func (g GroupRef) Expanded() bool { return g.Next < 0 }

// Expand continues after Resolve or Expand, with up to limit members. seen reports whether the
// message already has a recipient with this Resolved.Key. If left is empty, the message is
// complete.
//
// Each group is expanded only once for a message, so groups may contain each other. A recipient of the
// envelope fails (5.4.6) if it leads only to such groups.
func Expand(l Lookup, rest []GroupRef, limit int, seen func(key string) bool) (now []Resolved, left []GroupRef) {
	return newExpansion(l, seen).run(rest, limit)
}

// expansion expands the groups of one message, depth first.
type expansion struct {
	lookup  Lookup
	seen    func(key string) bool // reports whether an earlier step has returned a recipient
	found   map[string]bool       // keys of the recipients in now
	now     []Resolved            // recipients that this step has found
	stack   []GroupRef            // not expanded completely; the last one is next
	done    []GroupRef            // expanded
	begun   map[string]string     // by group key: the envelope recipient for which it was expanded
	reached map[string]bool       // envelope recipients that have led to a recipient
	lists   map[string][]string   // by group key: members of the groups on the stack
}

func newExpansion(l Lookup, seen func(string) bool) *expansion {
	return &expansion{lookup: l, seen: seen, found: map[string]bool{}}
}

// run expands up to limit members of the groups. It returns the new recipients and the remaining groups.
func (x *expansion) run(groups []GroupRef, limit int) ([]Resolved, []GroupRef) {
	if len(groups) == 0 { // as in most messages
		return x.now, nil
	}
	x.begun = map[string]string{}
	x.reached = map[string]bool{}
	x.lists = map[string][]string{}
	for _, g := range groups {
		if g.Next != 0 { // an earlier step has begun or finished this group
			x.begun[g.Address] = g.Original
		}
		if g.Reached {
			x.reached[g.Original] = true
		}
		if g.Expanded() {
			x.done = append(x.done, g)
		} else {
			x.stack = append(x.stack, g)
		}
	}

	limit = max(limit, 1) // so that callers always make progress
	for len(x.stack) > 0 && limit > 0 {
		limit -= x.expandTop(limit)
	}
	if len(x.stack) == 0 {
		return x.now, nil
	}
	left := append(x.done, x.stack...)
	for i := range left {
		left[i].Reached = x.reached[left[i].Original]
	}
	return x.now, left
}

// expandTop expands the last group of the stack until it ends, it contains another group, or limit
// members are expanded. It returns the number of members.
func (x *expansion) expandTop(limit int) int {
	ref := &x.stack[len(x.stack)-1]
	if ref.Next == 0 {
		if owner, ok := x.begun[ref.Address]; ok {
			// The envelope names this group, but it was already expanded as a member of an earlier group.
			x.noteRepeated(ref.Original, owner)
			x.removeTop()
			return 0
		}
		x.begun[ref.Address] = ref.Original
	}

	members, ok := x.readMembers(ref)
	if !ok {
		x.add(Resolved{
			Original: ref.Original,
			Address:  ref.Address,
			Kind:     Failed,
			Via:      x.groupsAbove(len(x.stack) - 1),
			Reply:    mail.Replyf(550, "5.1.1", "Group no longer exists"),
		})
		x.reached[ref.Original] = true
	}

	via := x.groupsAbove(len(x.stack))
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
		x.done = append(x.done, GroupRef{Address: ref.Address, Next: expanded, Original: ref.Original})
		x.removeTop()
	}
	return count
}

// addMember adds a member of a group to the recipients. If it is a group itself, addMember puts it
// on the stack and returns true.
func (x *expansion) addMember(text string, parent GroupRef, via []string) bool {
	original := parent.Original

	// Resolve the member to a recipient r, or to a group g.
	var r Resolved
	var g *Group
	a, err := mail.ParseAddress(text)
	key := Key(a)
	owner, isBegun := x.begun[key] // checked before the lookup, which would read all members
	switch {
	case err != nil:
		r = Resolved{Address: text, Kind: Failed, Reply: mail.Replyf(553, "5.1.3", "Invalid address")}
	case key == parent.Address: // the group keeps the mail, if there is a mailbox with its address
		if r = findListed(x.lookup, a).findDestination(x.lookup); r.Kind == Failed {
			return false
		}
	case isBegun:
		x.noteRepeated(original, owner)
		return false
	default:
		r, g = resolveAddress(x.lookup, a)
	}

	switch {
	case g != nil && len(x.begun) < groupsMax:
		detail := cmp.Or(r.Detail, parent.Detail)
		x.stack = append(x.stack, GroupRef{Address: g.Key(), Version: g.Version, Original: original, Detail: detail})
		x.lists[g.Key()] = g.Members
		return true
	case g != nil:
		r = Resolved{Address: g.Key(), Kind: Failed,
			Reply: mail.Replyf(550, "5.2.4", "Recipients expand to more than %d groups", groupsMax)}
	case r.Kind == ToMailbox && r.Detail == "":
		r.Detail = CheckDetail(x.lookup, r.Address, parent.Detail)
	}

	r.Original, r.Via = original, via
	x.reached[original] = true
	x.add(r)
	return false
}

// noteRepeated handles an envelope recipient, original, that leads to a group whose expansion has already
// begun for the envelope recipient owner. If owner has reached recipients, original counts as having reached
// them too, and does not fail. If original is owner, the group leads to no new recipient.
func (x *expansion) noteRepeated(original, owner string) {
	if owner != original && x.reached[owner] {
		x.reached[original] = true
	}
}

// removeTop removes the last group of the stack. If this ends the expansion of an envelope recipient
// that has led to no recipient at all, the envelope recipient fails, so that the sender gets a bounce.
func (x *expansion) removeTop() {
	i := len(x.stack) - 1
	ref := x.stack[i]
	x.stack = x.stack[:i]
	delete(x.lists, ref.Address)
	isNested := i > 0 && x.stack[i-1].Original == ref.Original
	if isNested || x.reached[ref.Original] {
		return
	}
	x.add(Resolved{Original: ref.Original, Address: ref.Address, Kind: Failed,
		Reply: mail.Replyf(550, "5.4.6", "Group has no members other than itself")})
}

// readMembers returns the members of a group. If its version was deleted, readMembers begins again
// with the current one. Members that were already added are then ignored. It returns false if the
// whole group was deleted.
func (x *expansion) readMembers(ref *GroupRef) ([]string, bool) {
	if list, ok := x.lists[ref.Address]; ok {
		return list, true
	}
	g, ok := x.lookup.Group(ref.Address, ref.Version)
	if !ok {
		if g, ok = x.lookup.Group(ref.Address, CurrentVersion); !ok {
			return nil, false
		}
		ref.Version, ref.Next = g.Version, 0
	}
	x.lists[ref.Address] = g.Members
	return g.Members, true
}

// groupsAbove returns Resolved.Via for the present envelope recipient: its groups among the first n of
// the stack.
func (x *expansion) groupsAbove(n int) []string {
	original := x.stack[len(x.stack)-1].Original
	first := n
	for first > 0 && x.stack[first-1].Original == original {
		first--
	}
	var via []string
	for _, g := range x.stack[first:min(n, first+viaMax)] {
		via = append(via, g.Address)
	}
	return via
}

// add adds a recipient unless the message already has it.
func (x *expansion) add(r Resolved) {
	key := r.Key()
	if x.found[key] || x.seen != nil && x.seen(key) {
		return
	}
	x.found[key] = true
	x.now = append(x.now, r)
}
