package directory

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"mailraft/internal/mail"
)

// Application is the policy for one of the programs that submit mail. It grants
// no permission to relay. The zero value restricts nothing.
type Application struct {
	// Name is the application's login, or the name in its client certificate. The
	// directory stores it in lowercase.
	Name string `cbor:"1,keyasint,omitempty" json:"name" format:"2"`
	// Networks identify clients whose login, if they have one, isn't an application.
	Networks []string `cbor:"2,keyasint,omitempty" json:"networks,omitempty" format:"2"`
	// Recipients lists the addresses and @DOMAINs that it may send to. If it's
	// empty, any are allowed.
	Recipients []string `cbor:"3,keyasint,omitempty" json:"recipients,omitempty" format:"2"`
	// Senders lists the addresses and @DOMAINs that it may send as. If it's empty,
	// the listener's rules apply.
	Senders []string `cbor:"4,keyasint,omitempty" json:"senders,omitempty" format:"2"`
	// Rate limits its deliveries to next hops from all members together, such as
	// "10/1m". Excess mail is delayed.
	Rate string `cbor:"5,keyasint,omitempty" json:"rate,omitempty" format:"2"`
	// Webhook names the endpoint that gets events in place of bounces and other
	// DSNs. Its URL and secret are kept in each member's own configuration.
	Webhook string `cbor:"6,keyasint,omitempty" json:"webhook,omitempty" format:"2"`
	// WebhookSuccesses adds an event for each successful delivery.
	WebhookSuccesses bool `cbor:"7,keyasint,omitempty" json:"webhook_successes,omitempty" format:"2"`
}

// Limits on an application, which keep it well within one log entry.
const (
	MaxApplicationName = 255  // in bytes
	maxApplicationList = 1000 // entries in each list
)

// ApplicationKey normalizes the name of an application. For one that isn't
// declared, that's a login or an IP address.
func ApplicationKey(name string) string {
	if ip, err := netip.ParseAddr(name); err == nil {
		return ip.Unmap().String()
	}
	return strings.ToLower(name)
}

// Key returns the directory key for a.
func (a Application) Key() string { return ApplicationKey(a.Name) }

// Settings formats a for display, using the names of the command-line options.
func (a Application) Settings() string {
	s := slices.Concat(listOption("network", a.Networks), listOption("recipient", a.Recipients), listOption("sender", a.Senders))
	if a.Rate != "" {
		s = append(s, "rate="+a.Rate)
	}
	if a.Webhook != "" {
		s = append(s, "webhook="+a.Webhook)
	}
	if a.WebhookSuccesses {
		s = append(s, "webhook-successes")
	}
	return cmp.Or(strings.Join(s, " "), "unrestricted")
}

// listOption returns name=VALUE for each of the values.
func listOption(name string, values []string) (options []string) {
	for _, v := range values {
		options = append(options, name+"="+v)
	}
	return options
}

// Normalize returns a in the form that the directory stores, or an error that
// describes the first invalid field. It doesn't parse Rate.
func (a Application) Normalize() (Application, error) {
	_, notIP := netip.ParseAddr(a.Name)
	switch {
	case a.Name == "" || len(a.Name) > MaxApplicationName:
		return a, fmt.Errorf("name: must be 1 to %d bytes long", MaxApplicationName)
	case notIP == nil || strings.Contains(a.Name, "/"):
		return a, fmt.Errorf("name: %q is not a login; to identify clients by address, choose a name and list its networks", a.Name)
	case strings.ContainsFunc(a.Name, unicode.IsSpace) || strings.ContainsFunc(a.Name, mail.IsControl):
		return a, fmt.Errorf("name: %q contains a space or control character", a.Name)
	case a.WebhookSuccesses && a.Webhook == "":
		return a, errors.New("webhook_successes: requires a webhook")
	case len(a.Webhook) > maxNameLength || !mail.IsSafeName(a.Webhook) || strings.HasPrefix(a.Webhook, "whsec_"):
		// Don't repeat the value, since it may be the webhook's URL or secret.
		return a, errors.New("webhook: must be the NAME of a [deliver.webhook.NAME] section in the members' configuration")
	}

	var errs [3]error
	a.Name = a.Key()
	a.Networks, errs[0] = normalizeList("networks", a.Networks, normalizeNetwork)
	a.Recipients, errs[1] = normalizeList("recipients", a.Recipients, normalizePattern)
	a.Senders, errs[2] = normalizeList("senders", a.Senders, normalizePattern)
	return a, cmp.Or(errs[:]...)
}

// normalizeList returns the normalized entries of a list, without duplicates.
func normalizeList(field string, list []string, normalize func(string) (string, error)) (result []string, err error) {
	if len(list) > maxApplicationList {
		return nil, fmt.Errorf("%s: at most %d are allowed", field, maxApplicationList)
	}
	for _, entry := range list {
		if entry, err = normalize(strings.TrimSpace(entry)); err != nil {
			return nil, fmt.Errorf("%s: %w", field, err)
		}
		if !slices.Contains(result, entry) {
			result = append(result, entry)
		}
	}
	return result, nil
}

func normalizeNetwork(s string) (string, error) {
	p, err := netip.ParsePrefix(s)
	if ip, notIP := netip.ParseAddr(s); notIP == nil {
		p, err = ip.Prefix(ip.BitLen())
	}

	switch {
	case err != nil || p.Addr().Is4In6():
		return "", fmt.Errorf("%q is not an IP address or a network such as 10.8.0.0/16", s)
	case p != p.Masked():
		return "", fmt.Errorf("%q has host bits set; use %s for the network, or %s for one host", s, p.Masked(), p.Addr())
	}
	return p.String(), nil
}

func normalizePattern(s string) (string, error) {
	if !isPattern(s) || strings.ContainsAny(s, "*,") {
		return "", fmt.Errorf("%q is not one address or @DOMAIN; wildcards are not supported", s)
	}
	return SenderKey(s), nil
}

// MaySendTo reports whether address is an allowed recipient.
func (a Application) MaySendTo(address string) bool {
	return len(a.Recipients) == 0 || Matches(a.Recipients, address)
}

// Matches reports whether patterns, which are normalized by [SenderKey], have
// address or its @DOMAIN. A domain doesn't cover local parts that its server
// might take for an address elsewhere, such as customer%example.com.
func Matches(patterns []string, address string) bool {
	a, err := mail.ParseAddress(address)
	if err != nil {
		return false
	}
	return slices.Contains(patterns, Key(a)) || !HasSourceRoute(a) && slices.Contains(patterns, "@"+DomainKey(a.Domain))
}

// HasSourceRoute reports whether a server might forward a's mail to an address in its local part.
func HasSourceRoute(a mail.Address) bool { return strings.ContainsAny(a.Local, "%!@") }

// IdentifyApplication returns an SMTP client's application: the one that its login
// names, or else the one with the longest network that contains ip. It returns the
// zero value if there is none.
func IdentifyApplication(all []Application, login string, ip netip.Addr) (found Application) {
	key := ApplicationKey(login)
	if i := slices.IndexFunc(all, func(a Application) bool { return a.Name == key }); i >= 0 {
		return all[i]
	}

	longest := -1
	for _, a := range all {
		for _, network := range a.Networks {
			if p, _ := netip.ParsePrefix(network); p.Contains(ip) && p.Bits() > longest {
				found, longest = a, p.Bits()
			}
		}
	}
	return found
}
