package ingress

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// Limits is the [smtp.limits] table, which protects the server from clients
// that flood it or stall.
//
// For numeric settings, 0 selects the default. Negative values are passed on to
// package smtpd, which enforces the limits and treats them as no limit.
// MaxSessions, MaxRecipients, MaxHops and MaxOwnHops can't be disabled. Rates
// are written like "600/1m", or "none" for no limit.
type Limits struct {
	MaxSessions   int `toml:"sessions-max"`   // concurrent connections; default 4096
	MaxCommands   int `toml:"commands-max"`   // commands that don't make progress on a message, such as NOOP; default 100
	MaxErrors     int `toml:"errors-max"`     // rejected commands since the last accepted message; default 50
	MaxRecipients int `toml:"recipients-max"` // recipients per message; default and maximum 1000
	MaxHops       int `toml:"hops-max"`       // Received fields, for loop detection; default 50
	MaxOwnHops    int `toml:"own-hops-max"`   // Received fields added by cluster members; default 5

	// The next six limits apply to each client (normally an IPv4 address or an
	// IPv6 /64) that isn't in ExemptNetworks. In a listener's RelayNetworks,
	// only SessionsPerClient applies until the client logs in.

	SessionsPerClient  int    `toml:"sessions-per-client"`  // concurrent connections; default 100
	MessagesPerSession int    `toml:"messages-per-session"` // messages per connection; default 1000
	ConnectionRate     string `toml:"connection-rate"`      // default 600/1m
	MessageRate        string `toml:"message-rate"`         // default 3000/1m
	RecipientRate      string `toml:"recipient-rate"`       // default 30000/1m

	UnknownRecipientRate string `toml:"unknown-recipient-rate"` // per IPv4 /24 or IPv6 /64; default 100/1m

	ExemptNetworks []string `toml:"exempt-networks"` // exempt from GreetDelay and the per-client limits

	GreetDelay string `toml:"greet-delay"` // wait before sending the greeting; default 0s
	// EarlyTalkers is the policy for clients that don't wait for the greeting
	// or the EHLO reply: "refuse" (the default) or "allow".
	EarlyTalkers string `toml:"early-talkers"`

	CommandTimeout     string `toml:"command-timeout"`     // timeout for the next command; default 5m
	DataTimeout        string `toml:"data-timeout"`        // timeout for the next block of message data; default 3m
	TransactionTimeout string `toml:"transaction-timeout"` // timeout from MAIL to the end of the message; default 1h
	HandshakeTimeout   string `toml:"handshake-timeout"`   // TLS handshake timeout; default 30s
	ProxyTimeout       string `toml:"proxy-timeout"`       // PROXY header timeout; default 5s
	// MinRate is the minimum average transfer rate for a message, in bytes per
	// second. The default is 100.
	MinRate int64 `toml:"rate-min"`

	parsed smtpd.Limits // set by complete
}

// Parsed returns the limits in the form that package smtpd uses. It's only
// valid after Config.Complete.
func (l *Limits) Parsed() smtpd.Limits { return l.parsed }

// maxRecipients is the most recipients per message that the cluster supports.
const maxRecipients = 1000

// complete applies defaults, validates the limits and sets l.parsed. It also
// rewrites rates and durations in a canonical form, because cluster members
// compare their settings as text to warn about differences. Errors start with
// the offending key.
func (l *Limits) complete() error {
	l.MaxSessions = cmp.Or(l.MaxSessions, 4096)
	l.MaxCommands = cmp.Or(l.MaxCommands, 100)
	l.MaxErrors = cmp.Or(l.MaxErrors, 50)
	l.MaxRecipients = cmp.Or(l.MaxRecipients, maxRecipients)
	l.MaxHops = cmp.Or(l.MaxHops, 50)
	l.MaxOwnHops = cmp.Or(l.MaxOwnHops, 5)
	l.SessionsPerClient = cmp.Or(l.SessionsPerClient, 100)
	l.MessagesPerSession = cmp.Or(l.MessagesPerSession, 1000)
	l.MinRate = cmp.Or(l.MinRate, 100)

	out := smtpd.Limits{
		MaxSessions:        l.MaxSessions,
		MaxCommands:        l.MaxCommands,
		MaxErrors:          l.MaxErrors,
		MaxRecipients:      l.MaxRecipients,
		MaxHops:            l.MaxHops,
		MaxOwnHops:         l.MaxOwnHops,
		SessionsPerClient:  l.SessionsPerClient,
		MessagesPerSession: l.MessagesPerSession,
		MinRate:            l.MinRate,
	}
	switch {
	case out.MaxSessions < 1 || out.MaxHops < 1 || out.MaxOwnHops < 1:
		return fmt.Errorf("sessions-max, hops-max, own-hops-max: %d, %d, %d: must be greater than 0",
			out.MaxSessions, out.MaxHops, out.MaxOwnHops)
	case out.MaxRecipients < 1 || out.MaxRecipients > maxRecipients:
		return fmt.Errorf("recipients-max: %d: must be between 1 and %d", out.MaxRecipients, maxRecipients)
	}

	l.EarlyTalkers = cmp.Or(l.EarlyTalkers, "refuse")
	if l.EarlyTalkers != "refuse" && l.EarlyTalkers != "allow" {
		return fmt.Errorf("early-talkers: %q: must be refuse or allow", l.EarlyTalkers)
	}
	out.AllowEarlyTalkers = l.EarlyTalkers == "allow"

	var err error
	if out.Exempt, err = parseNetworks(l.ExemptNetworks, "" /* matchAllRisk */); err != nil {
		return fmt.Errorf("exempt-networks: %w", err)
	}
	if err := l.completeRates(&out); err != nil {
		return err
	}

	l.parsed = out
	return l.completeTimes(&l.parsed)
}

// completeRates parses the rate settings into out, and rewrites them in l in
// canonical form. Empty settings get their defaults.
func (l *Limits) completeRates(out *smtpd.Limits) error {
	for _, setting := range []struct {
		key, fallback string
		text          *string
		rate          *limit.Rate
	}{
		{"connection-rate", "600/1m", &l.ConnectionRate, &out.ConnectionRate},
		{"message-rate", "3000/1m", &l.MessageRate, &out.MessageRate},
		{"recipient-rate", "30000/1m", &l.RecipientRate, &out.RecipientRate},
		{"unknown-recipient-rate", "100/1m", &l.UnknownRecipientRate, &out.UnknownRecipientRate},
	} {
		*setting.text = cmp.Or(*setting.text, setting.fallback)
		r, err := limit.ParseRate(*setting.text)
		if err != nil {
			return fmt.Errorf("%s: %w", setting.key, err)
		}
		*setting.text = r.String()
		*setting.rate = r
	}
	return nil
}

// completeTimes is like completeRates for the durations. It also checks that
// each is within its allowed range.
func (l *Limits) completeTimes(out *smtpd.Limits) error {
	t := &out.Timeouts
	for _, setting := range []struct {
		key, fallback    string
		text             *string
		value            *time.Duration
		minimum, maximum time.Duration
	}{
		{"greet-delay", "0s", &l.GreetDelay, &out.GreetDelay, 0, time.Minute},
		{"command-timeout", "5m", &l.CommandTimeout, &t.Command, time.Second, time.Hour},
		{"data-timeout", "3m", &l.DataTimeout, &t.Block, time.Second, time.Hour},
		{"transaction-timeout", "1h", &l.TransactionTimeout, &t.Message, time.Second, 24 * time.Hour},
		{"handshake-timeout", "30s", &l.HandshakeTimeout, &t.Handshake, time.Second, 5 * time.Minute},
		{"proxy-timeout", "5s", &l.ProxyTimeout, &t.Proxy, 100 * time.Millisecond, time.Minute},
	} {
		*setting.text = cmp.Or(*setting.text, setting.fallback)
		d, err := mail.ParseTypedDuration(*setting.text)
		if err != nil {
			return fmt.Errorf("%s: %w", setting.key, err)
		}
		if d < setting.minimum || d > setting.maximum {
			return fmt.Errorf("%s: %s: must be between %s and %s", setting.key, *setting.text,
				mail.FormatDuration(setting.minimum), mail.FormatDuration(setting.maximum))
		}

		*setting.text = mail.FormatDuration(d)
		*setting.value = d
	}
	return nil
}

// parseNetworks parses a list of addresses and networks. matchAllRisk explains
// why a network that matches every address (/0) would be dangerous, as in
// "which would create an open relay". Such a network is rejected with that
// explanation, or allowed if matchAllRisk is empty.
func parseNetworks(texts []string, matchAllRisk string) (list []netip.Prefix, err error) {
	for _, text := range texts {
		p, err := parseNetwork(text)
		if err != nil {
			return nil, err
		}
		if p.Bits() == 0 && matchAllRisk != "" {
			return nil, fmt.Errorf("%q matches all addresses, %s", text, matchAllRisk)
		}
		list = append(list, p)
	}
	return list, nil
}

// parseNetwork parses an IP address or a network in CIDR notation.
func parseNetwork(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if a, addrErr := netip.ParseAddr(text); addrErr == nil {
		p, err = a.Prefix(a.BitLen())
	}
	switch {
	case err != nil || p.Addr().Zone() != "" || p.Addr().Is4In6():
		return p, fmt.Errorf("%q is not a network; use CIDR notation, such as 192.0.2.0/24 or 2001:db8::/64", text)
	case p != p.Masked():
		return p, fmt.Errorf("%q has host bits set; did you mean %s?", text, p.Masked())
	}
	return p, nil
}
