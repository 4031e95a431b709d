package directory

import (
	"slices"
	"strings"

	"mailraft/admin/planning"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
)

// This file splits a directory change into log entries. Mail arrives between
// entries, and a request can be interrupted after any of them, so an address
// that's valid before and after the change must be valid after each entry.
//
// Adding a mailbox can't invalidate an address, so additions come first, and
// removals last. Other changes, such as to domains and groups, can depend on
// each other in any order, so they share one entry in between.

// These limit the size of a log entry. A group member counts as a fraction of
// an object, so membersPerEntry members fill an entry.
const (
	ObjectsPerEntry     = 200
	membersPerEntry     = 5000
	maxDependentObjects = 1000 // for the entry with the changes that depend on each other
)

// The phases of a directory change, in order. Those from writeDependents to
// removeDependents share an entry if they fit.
const (
	addToChangedDomains = iota // first, so that enableRecipientLists can recognize an interrupted import
	addMailboxes
	writeDependents
	switchDomains // includes catch-alls and alias domains
	removeDependents
	removeMailboxes
	phaseCount
)

// addSteps adds the domain, mailbox and group changes to the plan.
func (d *draft) addSteps() {
	// Never split a set, even if it exceeds ObjectsPerEntry.
	batches := [][]addressChange{nil}
	batchSize := 0
	for _, set := range d.orderChanges() {
		_, size := combineChanges(set)
		if size > 0 && batchSize > 0 && batchSize+size > ObjectsPerEntry {
			batches, batchSize = append(batches, nil), 0
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], set...)
		batchSize += size
	}

	b, _ := d.view.Boundary()
	nextGroupVersion := b.LastGroupVersion + 1
	for _, batch := range batches {
		for _, c := range batch {
			d.AddItems(c.item)
		}
		entry, size := combineChanges(batch)
		if size == 0 {
			continue
		}

		entry.Force, entry.IfVersion = d.opts.Force, fsm.DirectoryVersion(d.view.Tables, entry)
		entry.Partial = len(batches) > 1 && len(d.domainChanges.Domains)+len(d.domainChanges.Remove) > 0
		if len(d.removedKeys) > 0 && !d.opts.Force {
			// Someone could add a removed address to a group after
			// checkMemberships has run. Our own writes advance the version too.
			entry.GroupsAsOf = nextGroupVersion
		}
		nextGroupVersion += uint64(len(entry.Groups))
		d.AddStep(command.KindDirectory, entry)
	}
}

// combineChanges returns one command for changes, and its size in objects.
func combineChanges(changes []addressChange) (entry command.Directory, size int) {
	for _, c := range changes {
		if planning.IsChange(c.item) {
			c.appendTo(&entry)
			size += c.size
		}
	}
	return entry, size
}

// orderChanges returns the plan's changes in the order in which to commit
// them, as sets that must each be atomic.
func (d *draft) orderChanges() [][]addressChange {
	all := slices.Concat(d.domainEdits, d.addressChanges)
	if _, size := combineChanges(all); size <= ObjectsPerEntry {
		return [][]addressChange{all}
	}

	var phases [phaseCount][][]addressChange
	for _, set := range partitionChanges(all) {
		phase := phaseOf(set, d.changesDomain)
		phases[phase] = append(phases[phase], set)
	}

	dependents := slices.Concat(phases[writeDependents:removeMailboxes]...)
	together := slices.Concat(dependents...)
	entry, size := combineChanges(together)
	if _, err := command.Encode(command.KindDirectory, entry); err == nil && size <= maxDependentObjects {
		dependents = [][]addressChange{together}
	} else {
		d.Warnf("too many groups, aliases and domains change to commit them at once; those that depend on each other may briefly bounce mail")
	}
	return slices.Concat(phases[addToChangedDomains], phases[addMailboxes], dependents, phases[removeMailboxes])
}

// phaseOf returns the phase for one of the sets from partitionChanges.
func phaseOf(set []addressChange, changesDomain func(key string) bool) int {
	var hasGroup, inChangedDomain bool
	before, after, either, domains := map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, c := range set {
		if c.item.Kind == ops.Domain || strings.HasPrefix(c.key, directory.Wildcard+"@") {
			return switchDomains
		}
		hasGroup = hasGroup || c.item.Kind == ops.Group
		for _, key := range c.before {
			before[key], either[key] = true, true
		}
		for _, key := range c.after {
			after[key], either[key] = true, true
		}
	}
	for key := range either {
		domain := key[strings.LastIndexByte(key, '@')+1:]
		domains[domain] = true
		inChangedDomain = inChangedDomain || changesDomain(key)
	}

	adds, removes := len(either) > len(before), len(either) > len(after)
	// A group depends on its members, and an alias on its mailbox's domain.
	isDependent := hasGroup || inChangedDomain && len(domains) > 1
	switch {
	case isDependent && !removes, adds && removes:
		return writeDependents
	case isDependent:
		return removeDependents
	case removes:
		return removeMailboxes
	case inChangedDomain:
		return addToChangedDomains
	}
	return addMailboxes
}

// partitionChanges groups changes into sets that must be committed together.
// Two changes are in the same set if they involve the same address, for example
// because it moves from one object to the other.
func partitionChanges(changes []addressChange) [][]addressChange {
	parent := make([]int, len(changes)) // union-find; each set's root is its first change
	find := func(i int) int {
		for parent[i] != i {
			parent[i] = parent[parent[i]]
			i = parent[i]
		}
		return i
	}

	first := map[string]int{} // address key -> index of the first change involving it
	for i, c := range changes {
		parent[i] = i
		for _, k := range slices.Concat(c.before, c.after) {
			if j, ok := first[k]; ok {
				a, b := find(i), find(j)
				parent[max(a, b)] = min(a, b)
			} else {
				first[k] = i
			}
		}
	}

	sets := make([][]addressChange, len(changes)) // indexed by root
	for i, c := range changes {
		root := find(i)
		sets[root] = append(sets[root], c)
	}
	return slices.DeleteFunc(sets, func(set []addressChange) bool { return set == nil })
}
