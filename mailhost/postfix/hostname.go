package postfix

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The servers of a pair have different hostnames, so the same main.cf can make
// them accept different domains. Package drift can't report that for system
// users, since it doesn't know which domains their mail is sent to.

// myDomainReference matches a list entry that is just $mydomain.
var myDomainReference = regexp.MustCompile(`^\$[{(]?mydomain[})]?$`)

// noteHostnameDomains adds a note if a mail domain seems to come from this
// server's hostname.
func (s *detector) noteHostnameDomains() {
	listDomains := func(from Settings) []string {
		return splitList(from["mydestination"] + " " + from["virtual_mailbox_domains"] + " " + from["virtual_alias_domains"])
	}

	if s.mainCF["mydomain"] == "" && slices.ContainsFunc(listDomains(s.mainCF), myDomainReference.MatchString) {
		s.addNote(fmt.Sprintf("Postfix accepts mail for $mydomain, which it derives from this server's hostname (%s). "+
			"Set mydomain in main.cf on both servers, so that they accept the same domain.", s.all["myhostname"]))
	}

	// Nearly every server accepts mail for its hostname, so only mention one
	// that looks like a bare domain, such as example.org.
	if name := s.all["myhostname"]; strings.Count(name, ".") == 1 && slices.Contains(listDomains(s.all), name) {
		s.addNote(fmt.Sprintf("Postfix accepts mail for this server's hostname, %s. If your users get mail at that domain, "+
			"check that the other server's main.cf lists it too.", name))
	}
}
