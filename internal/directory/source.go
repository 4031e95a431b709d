package directory

import "slices"

// Source records that an import contributed a mailbox or some of its aliases.
//
// An import is a named address list, typically from another mail system, that
// an administrator reloads whenever it changes. Reloading must remove entries
// that have left the list without touching those added manually or by another
// import. Each mailbox tracks its sources to make this possible:
//
//   - An alias that isn't in any source was added manually. Imports never
//     remove it.
//   - Any other alias is kept as long as at least one source lists it.
//   - An imported mailbox is kept as long as at least one import contains it.
//   - A manually created mailbox is always kept. It has either no sources or an
//     unnamed one.
type Source struct {
	// Name is the name of the import. An unnamed source marks a manually
	// created mailbox, and is only present if an import has added aliases to
	// it.
	Name string `cbor:"1,keyasint,omitempty" json:"name"`
	// Aliases lists the mailbox's aliases in this import, excluding any that
	// were added manually.
	Aliases []string `cbor:"2,keyasint,omitempty" json:"aliases,omitempty"`
}

// MergeImport merges m, as listed in the import named source, with the existing
// mailbox old and returns the result. exists is false if the mailbox is new.
// Aliases added manually or by other imports are preserved. If m.Aliases is
// nil, the import doesn't specify aliases, and the existing ones are left
// alone.
func (m Mailbox) MergeImport(old Mailbox, exists bool, source string) Mailbox {
	if !exists {
		m.Sources = []Source{{Name: source, Aliases: m.Aliases}}
		return m
	}

	sources := slices.Clone(old.Sources)
	if sources == nil {
		sources = []Source{{}} // mark the mailbox as manually created
	}
	i := slices.IndexFunc(sources, func(s Source) bool { return s.Name == source })
	if i < 0 {
		i = len(sources)
		sources = append(sources, Source{Name: source})
	}

	// Don't let the import claim manually added aliases, or a later reload
	// could remove them.
	if m.Aliases != nil {
		manual := slices.DeleteFunc(slices.Clone(old.Aliases), func(a string) bool { return isImported(old.Sources, a) })
		sources[i].Aliases = slices.DeleteFunc(slices.Clone(m.Aliases), func(a string) bool { return containsAddress(manual, a) })
	}

	return Mailbox{
		Address:  m.Address,
		Database: m.Database,
		Aliases:  mergeAliases(old, sources),
		Sources:  simplifySources(sources),
	}
}

// DropImport returns m without the contributions of the named import, which no
// longer lists it. It returns false if the mailbox should be deleted because
// that was its only source.
func (m Mailbox) DropImport(source string) (Mailbox, bool) {
	sources := slices.DeleteFunc(slices.Clone(m.Sources), func(s Source) bool { return s.Name == source })
	if len(sources) == 0 { // keep the mailbox only if it was created manually
		return m, len(m.Sources) == 0
	}
	m.Aliases = mergeAliases(m, sources)
	m.Sources = simplifySources(sources)
	return m, true
}

// KeepSources returns m, a manually edited version of old, with old's sources
// carried over. Aliases that the edit removed are dropped from those sources.
func (m Mailbox) KeepSources(old Mailbox) Mailbox {
	m.Sources = slices.Clone(old.Sources)
	for i, s := range m.Sources {
		isRemoved := func(alias string) bool { return !containsAddress(m.Aliases, alias) }
		m.Sources[i].Aliases = slices.DeleteFunc(slices.Clone(s.Aliases), isRemoved)
	}
	m.Sources = simplifySources(m.Sources)
	return m
}

// SourceNames returns the names of the imports that contain m.
func (m Mailbox) SourceNames() (names []string) {
	for _, s := range m.Sources {
		if s.Name != "" {
			names = append(names, s.Name)
		}
	}
	return names
}

// AliasesFrom returns the aliases contributed by the named import.
func (m Mailbox) AliasesFrom(source string) []string {
	for _, s := range m.Sources {
		if s.Name == source && source != "" {
			return s.Aliases
		}
	}
	return nil
}

// IsManual reports whether m was created by an administrator rather than an import.
func (m Mailbox) IsManual() bool {
	return len(m.Sources) == 0 || slices.ContainsFunc(m.Sources, func(s Source) bool { return s.Name == "" })
}

// HasManualAlias reports whether m has the given alias and it was added by an
// administrator rather than an import.
func (m Mailbox) HasManualAlias(alias string) bool {
	return containsAddress(m.Aliases, alias) && !isImported(m.Sources, alias)
}

// mergeAliases returns the aliases that the mailbox old should have once
// old.Sources is replaced by sources. That's its manually added aliases plus
// every alias listed in sources.
func mergeAliases(old Mailbox, sources []Source) (aliases []string) {
	for _, a := range old.Aliases {
		if !isImported(old.Sources, a) || isImported(sources, a) {
			aliases = append(aliases, a)
		}
	}
	for _, s := range sources {
		for _, a := range s.Aliases {
			if !containsAddress(aliases, a) {
				aliases = append(aliases, a)
			}
		}
	}
	return aliases
}

// simplifySources drops the imports that add no aliases to a manually created
// mailbox, since they have no effect on it. It returns nil if no imports
// remain. The sources of an imported mailbox are returned unchanged.
func simplifySources(sources []Source) []Source {
	if !(Mailbox{Sources: sources}).IsManual() {
		return sources
	}
	sources = slices.DeleteFunc(sources, func(s Source) bool { return s.Name != "" && len(s.Aliases) == 0 })
	if len(sources) == 1 { // only the unnamed source is left
		return nil
	}
	return sources
}

// isImported reports whether any of the sources lists address as an alias.
func isImported(sources []Source, address string) bool {
	return slices.ContainsFunc(sources, func(s Source) bool { return containsAddress(s.Aliases, address) })
}

func containsAddress(list []string, address string) bool {
	key := AddressKey(address)
	return slices.ContainsFunc(list, func(a string) bool { return AddressKey(a) == key })
}
