package directory

import "slices"

// Source records that an import has added a mailbox or some of its aliases. An import is a named list of
// addresses, for example from another mail system, which an administrator loads again whenever it has
// changed. The import must then remove what is no longer in the list, but nothing that an administrator or
// another import has added. Therefore each mailbox remembers its sources.
//
// The rules:
//
//  1. An alias that no source lists was added by an administrator ("by hand"). No import removes it.
//  2. Any other alias stays as long as at least one source lists it.
//  3. A mailbox that imports have created stays as long as one of them contains it. A mailbox that an
//     administrator has created always stays. It has no sources at all, or a Source without a name.
type Source struct {
	// Name is the name of the import. A Source without a name stands for the administrator who has created
	// the mailbox. It exists only if an import has added aliases to that mailbox.
	Name string `cbor:"1,keyasint,omitempty" json:"name"`
	// Aliases are the aliases that the import contains, except those that an administrator has added.
	Aliases []string `cbor:"2,keyasint,omitempty" json:"aliases,omitempty"`
}

// MergeImport returns the mailbox after an import that contains it as m. old is the mailbox before,
// and exists is false if there was none. The result keeps the aliases that administrators and other imports
// have added. If m.Aliases is nil, the import says nothing about aliases, and they stay as they are.
func (m Mailbox) MergeImport(old Mailbox, exists bool, source string) Mailbox {
	if !exists {
		m.Sources = []Source{{Name: source, Aliases: m.Aliases}}
		return m
	}

	sources := slices.Clone(old.Sources)
	if sources == nil {
		sources = []Source{{}} // an administrator has created the mailbox
	}
	i := slices.IndexFunc(sources, func(s Source) bool { return s.Name == source })
	if i < 0 {
		i = len(sources)
		sources = append(sources, Source{Name: source})
	}

	// An alias that an administrator has added does not become the import's, so that a later import cannot remove it.
	if m.Aliases != nil {
		byHand := slices.DeleteFunc(slices.Clone(old.Aliases), func(a string) bool { return isImported(old.Sources, a) })
		sources[i].Aliases = slices.DeleteFunc(slices.Clone(m.Aliases), func(a string) bool { return containsAddress(byHand, a) })
	}

	return Mailbox{
		Address:  m.Address,
		Database: m.Database,
		Aliases:  mergeAliases(old, sources),
		Sources:  simplifySources(sources),
	}
}

// DropImport returns the mailbox after an import that does not contain it any more. It returns false
// if nothing else needs the mailbox.
func (m Mailbox) DropImport(source string) (Mailbox, bool) {
	sources := slices.DeleteFunc(slices.Clone(m.Sources), func(s Source) bool { return s.Name == source })
	if len(sources) == 0 { // either this was the last import, or an administrator has created the mailbox
		return m, len(m.Sources) == 0
	}
	m.Aliases = mergeAliases(m, sources)
	m.Sources = simplifySources(sources)
	return m, true
}

// KeepSources returns the mailbox after an administrator has changed old to m. Imports forget the
// aliases that the administrator has removed.
func (m Mailbox) KeepSources(old Mailbox) Mailbox {
	m.Sources = slices.Clone(old.Sources)
	for i, s := range m.Sources {
		isRemoved := func(alias string) bool { return !containsAddress(m.Aliases, alias) }
		m.Sources[i].Aliases = slices.DeleteFunc(slices.Clone(s.Aliases), isRemoved)
	}
	m.Sources = simplifySources(m.Sources)
	return m
}

// SourceNames returns the names of the imports that contain the mailbox.
func (m Mailbox) SourceNames() (names []string) {
	for _, s := range m.Sources {
		if s.Name != "" {
			names = append(names, s.Name)
		}
	}
	return names
}

// AliasesFrom returns the aliases that an import has added.
func (m Mailbox) AliasesFrom(source string) []string {
	for _, s := range m.Sources {
		if s.Name == source && source != "" {
			return s.Aliases
		}
	}
	return nil
}

// IsByHand reports whether an administrator has created the mailbox.
func (m Mailbox) IsByHand() bool {
	return len(m.Sources) == 0 || slices.ContainsFunc(m.Sources, func(s Source) bool { return s.Name == "" })
}

// HasAliasByHand reports whether an administrator has given the mailbox this alias.
func (m Mailbox) HasAliasByHand(alias string) bool {
	return containsAddress(m.Aliases, alias) && !isImported(m.Sources, alias)
}

// mergeAliases returns the aliases of a mailbox after its sources have changed: those that an
// administrator has added, and those of all sources.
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

// simplifySources returns nil if only an administrator needs the mailbox. It removes imports that
// contain a mailbox of an administrator without adding aliases, because they change nothing.
func simplifySources(sources []Source) []Source {
	if !(Mailbox{Sources: sources}).IsByHand() {
		return sources
	}
	sources = slices.DeleteFunc(sources, func(s Source) bool { return s.Name != "" && len(s.Aliases) == 0 })
	if len(sources) == 1 { // only the administrator's source is left
		return nil
	}
	return sources
}

func isImported(sources []Source, address string) bool {
	return slices.ContainsFunc(sources, func(s Source) bool { return containsAddress(s.Aliases, address) })
}

func containsAddress(list []string, address string) bool {
	key := AddressKey(address)
	return slices.ContainsFunc(list, func(a string) bool { return AddressKey(a) == key })
}
