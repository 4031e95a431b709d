package scheduler

// When several names share a mailbox, only one of them, the owner, replicates
// it (see replication.Summary.AliasOf). The others are in sync whenever the
// owner is, and only need a job to check that they still point to its mailbox.

// ownerOf returns the account that replicates a's mailbox. It returns nil if a
// isn't an alias, or if the two names may no longer share a mailbox. p.mu must
// be held.
func (p *Pair) ownerOf(a *account) *account {
	owner := p.accounts[a.checkpoint.AliasOf]
	if owner == nil || owner.checkpoint.AliasOf != "" || a.mayHaveMoved() || owner.checkpoint.Locations != a.checkpoint.Locations {
		return nil
	}
	return owner
}

// isCoveredByOwner reports whether a is an alias that needs no job of its own.
// If the owner is disabled, a job has to take over from it. p.mu must be held.
func (p *Pair) isCoveredByOwner(a *account) bool {
	owner := p.ownerOf(a)
	return owner != nil && !owner.isDisabled() && a.err == nil && a.fingerprints.IsKnown()
}

// followOwners gives each alias its owner's data-through time. p.mu must be held.
func (p *Pair) followOwners() {
	for _, a := range p.accounts {
		if owner := p.ownerOf(a); owner != nil {
			a.checkpoint.Through = owner.checkpoint.Through
		}
	}
}
