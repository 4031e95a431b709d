package status

import (
	"fmt"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/phrase"
)

// This file reports what the directory's domains still need from an administrator.

// domainFacts holds the replicated state that this file needs.
type domainFacts struct {
	isEmpty     bool
	unconfirmed []string // names of the relay domains that may be meant as outgoing
	usesFormat2 bool
}

func loadDomainFacts(v *tables.View) domainFacts {
	f := domainFacts{isEmpty: !v.HasDomains(), usesFormat2: v.Settings().Boundary.UsesFormat(2)}
	for d := range v.Domains() {
		if d.MayBeOutgoing(v.NextHop) {
			f.unconfirmed = append(f.unconfirmed, d.Name)
		}
	}
	return f
}

const noDomains = "The directory has no domains, so all mail is deferred."

// awaitingDomains is the answer on acceptance while the directory is empty. Every
// new cluster starts that way, so it's only a problem once a member reports that
// mail is arriving.
var awaitingDomains = api.StatusAnswer{Value: api.ValueNone, Short: "Not yet", Text: noDomains +
	" Add one with: mailraft directory domain add DOMAIN"}

// maxDomainNotes limits the notes on unconfirmed domains.
const maxDomainNotes = 5

// notes asks the administrator to choose the kind of each unconfirmed domain.
func (f domainFacts) notes() (notes []string) {
	first := ""
	if !f.usesFormat2 {
		first = "mailraft boundary finish-upgrade && "
	}

	for _, name := range f.unconfirmed[:min(len(f.unconfirmed), maxDomainNotes)] {
		notes = append(notes, fmt.Sprintf("Anyone can send mail for %s, and it leaves in your name. "+
			"If it's someone else's domain, run: %s. If you receive its mail, use --kind relay instead.",
			name, first+phrase.ShellCommand("mailraft directory domain set", name, "--kind", "outgoing")))
	}
	if more := len(f.unconfirmed) - maxDomainNotes; more > 0 {
		notes = append(notes, fmt.Sprintf("The same applies to %d more of the relay domains.", more))
	}
	return notes
}
