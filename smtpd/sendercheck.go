package smtpd

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"sync"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/users"
)

// This file implements Listener.SenderCheck, and an application's list of senders,
// which replaces it. The envelope sender has to be one of the client's addresses.
// The header may also name an outsider, as a contact form does, but not someone
// else of ours.

// UserLister is an optional interface for [Users] that know all their accounts.
type UserLister interface {
	All() []users.User
}

var _ UserLister = (*users.File)(nil)

// authorFields lists the fields that say who a message is from.
var authorFields = []string{"From", "Sender", "Resent-From", "Resent-Sender"}

// isRestricted reports whether the client's sender addresses are checked.
func (cl *client) isRestricted() bool { return len(cl.application.Senders) > 0 || cl.hasLoginGrants() }

// hasLoginGrants reports whether the users file limits the client's senders. An
// application's list replaces that for its own login, but its network mustn't give
// more rights to someone else's.
func (cl *client) hasLoginGrants() bool {
	isReplaced := len(cl.application.Senders) > 0 && cl.application.Name == directory.ApplicationKey(cl.userName())
	return cl.user != nil && cl.listener.SenderCheck && !isReplaced
}

// maySendAs reports whether the client may use a as its own address.
func (s *Server) maySendAs(cl *client, a mail.Address) bool {
	if senders := cl.application.Senders; len(senders) > 0 && !s.isListed(senders, a) {
		return false
	}
	return !cl.hasLoginGrants() || slices.Contains(cl.user.Senders, "*") || s.isGrantedToUser(*cl.user, a)
}

// isGrantedTo reports whether an administrator has given a, or its domain, to the client.
func (s *Server) isGrantedTo(cl *client, a mail.Address) bool {
	if len(cl.application.Senders) > 0 {
		return s.maySendAs(cl, a)
	}
	return cl.hasLoginGrants() && s.isGrantedToUser(*cl.user, a)
}

// isListed reports whether an application's senders include a. A detail mustn't
// hide a source route, which would take a bounce to someone else.
func (s *Server) isListed(senders []string, a mail.Address) bool {
	base := withoutDetail(a)
	return directory.Matches(senders, a.String()) ||
		!directory.HasSourceRoute(a) && directory.Matches(senders, base.String()) && s.cfg.IsOwnAddress(base, a)
}

// isGrantedToUser reports whether a is u's own address, or one of its grants. Only the
// directory knows u's aliases, and whether sales+eu@ is a subaddress or someone
// else's mailbox.
func (s *Server) isGrantedToUser(u users.User, a mail.Address) bool {
	grants, base := s.grantsOf(u), withoutDetail(a)
	if isGranted(grants, a) {
		return true
	}
	own, err := mail.ParseAddress(s.addressOf(u))
	return err == nil && s.cfg.IsOwnAddress(own, a) || isGranted(grants, base) && s.cfg.IsOwnAddress(base, a)
}

// grantedAuthorDomain returns the value for mail.Trace.AuthorDomain, given the final
// header, which is the one that h has parsed with e applied. Permission to relay
// isn't a grant, and nor is "*", since a gateway carries strangers' mail.
func (s *session) grantedAuthorDomain(h *headerParser, e headerEdit) string {
	shared := s.client.listener.RewriteSender
	if !s.tx.isSubmitted() || shared == "" && !s.client.isRestricted() {
		return ""
	}

	// A malformed field may yield the same address several times.
	authors := slices.Compact(editedAddresses(h, e, "From", s.srv.cfg.DefaultDomain))
	if len(authors) != 1 || h.fromCount > 1 && !e.removes("From") {
		return ""
	}
	a := authors[0]
	if directory.Key(a) == directory.AddressKey(shared) || s.srv.isGrantedTo(s.client, a) {
		return directory.DomainKey(a.Domain)
	}
	return ""
}

// checkAuthors returns a *mail.Reply if the header that h has parsed, with e
// applied, claims an address of ours that the client may not use.
func (s *session) checkAuthors(h *headerParser, e headerEdit) error {
	isRewritten := s.client.listener.RewriteSender != "" && s.tx.isSubmitted()
	if !s.client.isRestricted() || isRewritten {
		return nil
	}

	isForbidden := s.forbiddenAuthors()
	for _, name := range authorFields {
		if h.fieldSize(name) > maxAddressText {
			return reply.AuthorTooLong.Reply(name)
		}
		for _, a := range editedAddresses(h, e, name, s.srv.cfg.DefaultDomain) {
			if isForbidden(a) {
				return reply.AuthorDenied.Reply(a, name)
			}
		}
	}
	return nil
}

// forbiddenAuthors returns a function that reports whether an address is ours,
// but not the client's to use.
func (s *session) forbiddenAuthors() func(mail.Address) bool {
	allGrants := sync.OnceValue(func() []string { return s.srv.allGrants(s.client.user) })
	return func(a mail.Address) bool {
		isNullAuthor := s.tx.env.ReversePath == "" && a.String() == s.srv.nullAuthor()
		if isNullAuthor || s.srv.maySendAs(s.client, a) {
			return false
		}

		isLoginDomain := isGranted(s.srv.domainGrant(s.client.user), a)
		return s.srv.cfg.IsOurDomain(a.Domain, isLoginDomain) || isGranted(allGrants(), a) || isGranted(allGrants(), withoutDetail(a))
	}
}

// permittedAuthor returns the author that we've completed, unless the client may
// not use that address. Cron's "root" or a device's name isn't meant to be anyone
// else's address, so it then becomes the envelope sender's name.
func (s *session) permittedAuthor(author mailbox) mailbox {
	if a, err := mail.ParseAddress(author.address); err == nil && s.forbiddenAuthors()(a) {
		return mailbox{name: cmp.Or(author.name, a.Local), address: s.tx.env.OriginalSender()}
	}
	return author
}

// hasForbiddenLocalSender reports whether the Sender field only names a local
// account, such as www-data, whose completed address the client may not use.
func (s *session) hasForbiddenLocalSender(h *headerParser) bool {
	isQualified := bytes.Contains(slices.Concat(h.addressText["sender"]...), []byte("@"))
	return !isQualified && slices.ContainsFunc(editedAddresses(h, headerEdit{}, "Sender", s.srv.cfg.DefaultDomain), s.forbiddenAuthors())
}

// editedAddresses returns the addresses in the fields with the given name, once
// e has been applied. It qualifies them with domain even where e doesn't, because
// the next server might.
func editedAddresses(h *headerParser, e headerEdit, name, domain string) (list []mail.Address) {
	name = strings.ToLower(name)
	fields := slices.Clone(e.added)
	if !e.removes(name) {
		for _, field := range h.addressText[name] {
			fields = append(fields, qualifyAddresses(name, string(field), domain))
		}
	}

	for _, field := range fields {
		if fieldName, value, _ := strings.Cut(field, ":"); strings.EqualFold(strings.TrimSpace(fieldName), name) {
			list = append(list, findAddresses(value)...)
		}
	}
	return list
}

// routedAuthor returns the value for mail.Envelope.Author. It's empty unless the
// client could also have chosen that address's route with MAIL.
func (s *session) routedAuthor(h *headerParser) string {
	if s.tx.env.ReversePath != "" || !s.tx.isSubmitted() {
		return ""
	}

	author, _ := completeAuthor(h.from, "" /* sender */, s.srv.cfg.DefaultDomain)
	a, err := mail.ParseAddress(author.address)
	if err != nil || !s.srv.maySendAs(s.client, a) {
		return ""
	}
	return a.String()
}

// allGrants returns the grants of all applications and users. If the users can't be
// listed, we assume that any address in u's own domain may be someone's.
func (s *Server) allGrants(u *users.User) (grants []string) {
	for _, a := range s.cfg.Applications() {
		grants = append(grants, a.Senders...)
	}

	lister, ok := s.cfg.Users.(UserLister)
	if !ok {
		return append(grants, s.domainGrant(u)...)
	}
	for _, other := range lister.All() {
		grants = append(grants, s.grantsOf(other)...)
	}
	return grants
}

// domainGrant returns a grant for the whole domain of u's own address, or none if u is nil.
func (s *Server) domainGrant(u *users.User) []string {
	if u == nil {
		return nil
	}
	_, domain, _ := strings.CutLast(s.addressOf(*u), "@")
	return []string{directory.SenderKey("@" + domain)}
}

// grantsOf returns u's own address and u.Senders, normalized by directory.SenderKey.
func (s *Server) grantsOf(u users.User) []string {
	grants := []string{directory.SenderKey(s.addressOf(u))}
	for _, sender := range u.Senders {
		grants = append(grants, directory.SenderKey(sender))
	}
	return grants
}

// isGranted reports whether grants has a or its domain. It ignores "*", which
// would make every address in the world ours.
func isGranted(grants []string, a mail.Address) bool {
	return slices.Contains(grants, directory.SenderKey(a.String())) || slices.Contains(grants, directory.SenderKey("@"+a.Domain))
}

// addressOf returns u's username as an address, appending the default domain if
// it doesn't have one.
func (s *Server) addressOf(u users.User) string {
	if strings.Contains(u.Name, "@") {
		return u.Name
	}
	return u.Name + "@" + s.cfg.DefaultDomain
}

func withoutDetail(a mail.Address) mail.Address {
	a.Local, _, _ = strings.Cut(a.Local, "+")
	return a
}
