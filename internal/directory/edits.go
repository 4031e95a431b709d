package directory

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file interprets the settings with which a next hop changes the mail that
// it's sent: header fields and DKIM signatures.

const (
	maxHeaderEdits = 20   // fields to remove, and fields to add
	maxDKIMDomains = 1000 // bounds the search before each delivery
)

// EditsMail reports whether h has any of those settings, which need format 2.
func (h NextHop) EditsMail() bool { return len(h.RemoveHeaders)+len(h.AddHeaders)+len(h.DKIM) > 0 }

// Overlay returns h's changes to the header, or nil if there are none. The
// result's SizeDelta isn't set, since it depends on the message.
func (h NextHop) Overlay() *mail.Overlay {
	if len(h.RemoveHeaders)+len(h.AddHeaders) == 0 {
		return nil
	}

	o := &mail.Overlay{Omit: slices.Clone(h.RemoveHeaders)}
	for _, field := range h.AddHeaders {
		name, _, _ := strings.Cut(field, ":")
		o.Omit = append(o.Omit, name)
		o.Added += field + "\r\n"
	}
	return o
}

// Removes reports whether h removes or replaces the header fields with the given name.
func (h NextHop) Removes(name string) bool {
	o := h.Overlay()
	return o != nil && slices.ContainsFunc(o.Omit, func(removed string) bool { return strings.EqualFold(removed, name) })
}

// SigningDomain returns the key of the longest of domains that's equal to author,
// a domain's key, or is a parent of it. DMARC's relaxed alignment accepts either.
// It returns "" if there is none.
func SigningDomain(domains []string, author string) (best string) {
	for _, domain := range domains {
		if key := DomainKey(domain); strings.HasSuffix("."+author, "."+key) && len(key) > len(best) {
			best = key
		}
	}
	return best
}

func (h NextHop) checkEdits() error {
	switch {
	case h.EditsMail() && h.Address.IsLMTP():
		return errors.New("remove_headers, add_headers and dkim: only valid for relayed mail (smtp://, smtps:// or mx:)")
	case len(h.RemoveHeaders) > maxHeaderEdits || len(h.AddHeaders) > maxHeaderEdits:
		return fmt.Errorf("remove_headers and add_headers: at most %d of each are allowed", maxHeaderEdits)
	case len(h.DKIM) > maxDKIMDomains:
		return fmt.Errorf("dkim: at most %d domains are allowed", maxDKIMDomains)
	}

	for _, name := range h.RemoveHeaders {
		if err := checkFieldName(name); err != nil {
			return fmt.Errorf("remove_headers: %w", err)
		}
	}
	for _, field := range h.AddHeaders {
		if err := checkAddedField(field); err != nil {
			return fmt.Errorf("add_headers: %w", err)
		}
	}
	for _, domain := range h.DKIM {
		if !isValidDomain(domain) || !strings.Contains(domain, ".") {
			return fmt.Errorf("dkim: %q is not a domain name such as example.org", domain)
		}
	}
	return nil
}

func checkAddedField(field string) error {
	name, value, _ := strings.Cut(field, ":")
	switch {
	case strings.TrimSpace(value) == "" || len(field) > mail.MaxLineLength || !isPrintable(field):
		return fmt.Errorf(`%q is not "NAME: VALUE" in at most %d printable ASCII characters`, field, mail.MaxLineLength)
	case strings.EqualFold(name, "Received"):
		return errors.New("the Received field cannot be replaced, because it's used to detect mail loops")
	}
	return checkFieldName(name)
}

func checkFieldName(name string) error {
	switch lower := strings.ToLower(name); {
	case name == "" || len(name) > mail.MaxLineLength || !isPrintable(name) || strings.ContainsAny(name, " :*,"):
		return fmt.Errorf("%q is not the name of one header field; wildcards are not supported", name)
	case lower == "from" || lower == "mime-version" || strings.HasPrefix(lower, "content-"):
		return fmt.Errorf("%s cannot be changed, because the message depends on it", name)
	}
	return nil
}

func isPrintable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}
