package postfix

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"mailraft/internal/program"
)

// This file lets a service see whether Postfix still works for the members. It changes nothing, and runs only programs that
// write no line to the log of a healthy Postfix.

// Listener is a port on which Postfix receives mail.
type Listener struct {
	Host          string // an address at which this host reaches the port
	Port          int
	HasTLS        bool          // TLS begins at once (RFC 8314)
	IsBehindProxy bool          // it expects a PROXY header
	Delay         time.Duration // for which postscreen may hold back the greeting
}

// The columns of master.cf.
const (
	nameColumn    = 0
	typeColumn    = 1
	commandColumn = 7
)

// usualGreetWait is the default of postscreen_greet_wait.
const usualGreetWait = 6 * time.Second

// ListPublicListeners returns the listeners that other hosts can reach. Those for filters on loopback are left out.
func ListPublicListeners(ctx context.Context) (listeners []Listener, err error) {
	all, err := readSettings(ctx, "-x")
	overrides, failure := readSettings(ctx, "-Px")
	services, unread := program.Run(ctx, "", "postconf", "-M")
	if err := cmp.Or(err, failure, unread); err != nil {
		return nil, err
	}

	for line := range strings.Lines(services) {
		words := strings.Fields(line)
		if len(words) <= commandColumn || words[typeColumn] != "inet" {
			continue
		}
		name, command := words[nameColumn], words[commandColumn]
		if command != "smtpd" && command != "postscreen" {
			continue
		}

		get := func(parameter string) string {
			if value, isSet := overrides[name+"/inet/"+parameter]; isSet {
				return value
			}
			return all[parameter]
		}
		l := Listener{IsBehindProxy: get(command+"_upstream_proxy_protocol") != ""}
		if command == "smtpd" {
			l.HasTLS = strings.EqualFold(get("smtpd_tls_wrappermode"), "yes")
		} else {
			wait, _ := time.ParseDuration(strings.TrimSuffix(get("postscreen_greet_wait"), "s") + "s")
			l.Delay = max(wait, usualGreetWait)
		}

		if l.Host, l.Port = all.findPublicAddress(ctx, name); l.Host != "" {
			listeners = append(listeners, l)
		}
	}
	return listeners, nil
}

// findPublicAddress returns where this host reaches a service of master.cf, such as "smtp" or "192.0.2.1:587". The host is
// empty if other hosts cannot reach the service.
func (all Settings) findPublicAddress(ctx context.Context, service string) (host string, port int) {
	hosts := splitList(all["inet_interfaces"])
	if own, rest, err := net.SplitHostPort(service); err == nil {
		hosts, service = []string{own}, rest
	}
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", service)
	if err != nil {
		return "", 0
	}

	hasOnlyIPv6 := all["inet_protocols"] == "ipv6"
	for _, name := range hosts {
		name = strings.Trim(name, "[]")
		switch {
		case name == "::", name == "all" && hasOnlyIPv6:
			return "::1", port
		case name == net.IPv4zero.String(), name == "all":
			return "127.0.0.1", port
		case name == "loopback-only":
			continue
		}

		addrs, _ := net.DefaultResolver.LookupIP(ctx, "ip", name) // without an address, Postfix does not listen there either
		for _, addr := range addrs {
			if !addr.IsLoopback() {
				return addr.String(), port
			}
		}
	}
	return "", 0
}

func splitList(value string) []string { return strings.Fields(strings.ReplaceAll(value, ",", " ")) }

// CheckConnected returns an error if Postfix no longer passes the mail of these users to the members. connected has the
// parameters that Connect has set. Settings and tables that cannot be read are no error, because Postfix then keeps the mail.
func CheckConnected(ctx context.Context, connected Settings, users, lmtpPorts []string) error {
	all, err := readSettings(ctx, "-x")
	entry, failure := program.Run(ctx, "", "postconf", "-M", "mailraft/unix")
	if err != nil || failure != nil {
		return nil
	}

	for _, name := range append(slices.Clone(transports), transportParameter) {
		if _, isConnected := connected[name]; isConnected && !strings.HasPrefix(all[name], Transport(nil)) {
			return fmt.Errorf("%s is %q", name, all[name])
		}
	}
	if words := strings.Fields(entry); len(words) <= commandColumn || words[commandColumn] != "smtp" {
		return errors.New("the mailraft service is missing from master.cf")
	}
	if !hasService(ctx, NoticeService) && ctx.Err() == nil {
		return fmt.Errorf("bounce listener %s is missing from master.cf", noticeAddress)
	}

	ways, err := FindWays(ctx, users, lmtpPorts)
	if ctx.Err() != nil {
		return nil
	}
	return cmp.Or(err, ways.findBypass())
}

// CheckFallback returns an error if Postfix falls back to the member at ownAddr,
// this server's IP address. That happens when main.cf is copied from the other
// server. Unreadable settings are left for other checks to report.
func CheckFallback(ctx context.Context, ownAddr string) error {
	all, _ := readSettings(ctx, "-x")
	for _, name := range append(slices.Clone(transports), transportParameter) {
		first, fallback, _ := strings.Cut(all[name], ",")
		if strings.HasPrefix(first, Transport(nil)) && strings.Contains(fallback, "["+ownAddr+"]") {
			return fmt.Errorf("%s falls back to %s, probably because main.cf was copied from the other server", name, ownAddr)
		}
	}
	return nil
}

// findBypass returns an error if a way leads to Dovecot without passing the members.
func (w Ways) findBypass() error {
	for _, name := range transports {
		if _, isFound := w.Settings[name]; isFound {
			return fmt.Errorf("%s delivers directly to Dovecot", name)
		}
	}

	plan := w.planTranslations()
	for _, list := range tableLists {
		isTranslated := plan[list] == w.own[list] && plan[translationsList] == w.own[translationsList]
		if len(w.rows[list]) > 0 && !isTranslated {
			return fmt.Errorf("%s delivers directly to Dovecot via %s", list, strings.Join(w.rows[list], " and "))
		}
	}

	if w.Filter != "" && AskFilter(w.Filter) == LMTPBackend {
		return fmt.Errorf("the filter at %s delivers to Dovecot, so mail is stuck in the Postfix queue", w.Filter)
	}
	return nil
}

// Queue describes the mail in Postfix.
type Queue struct {
	Messages int
	Overdue  int    // messages for mailboxes that are too old, and not on hold
	Reason   string // why one of the overdue messages was deferred; empty if none was tried
}

// ReadQueue describes the queue. A message is overdue if it has arrived before a time, and waits for one of Dovecot's users.
func ReadQueue(ctx context.Context, users []string, before time.Time) (q Queue, err error) {
	all, err := readSettings(ctx, "-x")
	if err != nil {
		return q, err
	}
	listing, err := program.Run(ctx, "", "postqueue", "-j")
	if err != nil {
		return q, err
	}
	return all.parseQueue(listing, users, before), nil
}

// queueEntry is a line of "postqueue -j".
type queueEntry struct {
	ID         string `json:"queue_id"`
	Queue      string `json:"queue_name"`
	Arrival    int64  `json:"arrival_time"`
	Recipients []struct {
		Address string `json:"address"`
		Reason  string `json:"delay_reason"`
	} `json:"recipients"`
}

func (all Settings) parseQueue(listing string, users []string, before time.Time) (q Queue) {
	isMailbox := all.matchMailboxes(users)
	for line := range strings.Lines(listing) {
		q.Messages++

		var m queueEntry
		if json.Unmarshal([]byte(line), &m) != nil {
			continue
		}
		if isOverdue := m.Queue != "hold" && m.Arrival < before.Unix(); !isOverdue {
			continue
		}

		for _, r := range m.Recipients {
			if isMailbox(r.Address) {
				q.Overdue++
				q.Reason = cmp.Or(q.Reason, r.Reason)
				break
			}
		}
	}
	return q
}

// matchMailboxes returns a function that reports whether an address belongs to one of Dovecot's users.
func (all Settings) matchMailboxes(users []string) func(address string) bool {
	mailboxes := map[string]bool{}
	for _, name := range users {
		name = strings.ToLower(name)
		if strings.Contains(name, "@") {
			mailboxes[name] = true
			continue
		}
		for _, domain := range splitList(strings.ToLower(all["mydestination"] + " " + all["virtual_mailbox_domains"])) {
			mailboxes[name+"@"+domain] = true
		}
	}

	return func(address string) bool {
		address = strings.ToLower(address)
		return mailboxes[address] || mailboxes[all.dropExtension(address)]
	}
}

// dropExtension turns an address such as anna+news@example.org into anna@example.org.
func (all Settings) dropExtension(address string) string {
	local, domain, _ := strings.Cut(address, "@")
	if i := strings.IndexAny(local, all["recipient_delimiter"]); i > 0 {
		local = local[:i]
	}
	return local + "@" + domain
}
