package view

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file derives the names under which queued mail is grouped: by queue
// (that is, by destination) and by the cause of the delay.

// QueueName resolves a name typed by an administrator to a full queue key. It
// accepts the keys themselves (db/NAME for a database's new mail, resubmit/NAME
// for mail being redelivered to it, relay/NEXTHOP, "fail", "unrouted" and
// application/NAME) as well as these shorthands:
//   - a database name, such as "DB1" for "db/DB1"
//   - a next hop, such as smtp://host or mx:example.org, for its relay queue
//   - the empty string, for all queues
//
// Database names are case-insensitive, and the result uses the stored spelling.
// It returns an error if the name is malformed or the database doesn't exist.
func QueueName(v *tables.View, name string) (mail.QueueKey, error) {
	key := mail.QueueKey(name)
	switch {
	case key == mail.EveryQueue, key == mail.UnroutedQueue, key == mail.FailQueue:
		return key, nil
	case key.Kind() == mail.QueueRelay:
		return relayQueue(v, directory.HopOf(key))
	case key.Kind() == mail.QueueApplication && key.Name() != "":
		return mail.QueueApplication.Key(directory.ApplicationKey(key.Name())), nil
	case strings.Contains(name, "://"), directory.Addr(name).IsWebhook(), directory.Addr(name).IsMX():
		return relayQueue(v, directory.Addr(name))
	case !strings.Contains(name, "/"):
		key = mail.QueueDatabase.Key(name)
	case key.Kind() != mail.QueueDatabase && key.Kind() != mail.QueueResubmit:
		return "", api.BadRequestf("queue %q: want db/NAME, resubmit/NAME, relay/NEXTHOP or application/NAME, as shown by queue list", name)
	}
	d, ok := v.Database(key.Name())
	if !ok {
		return "", api.NotFoundf("database %q not found", key.Name())
	}
	return key.Kind().Key(d.Name), nil
}

// relayQueue returns hop's queue. It refuses a URL with a password, unless release
// 0.9.0 has already stored a suspension under that name.
func relayQueue(v *tables.View, hop directory.Addr) (mail.QueueKey, error) {
	isSuspended := func(s tables.Suspension) bool { return s.Key == hop.Queue() }
	if err := hop.CheckNoLogin(); err != nil && !slices.ContainsFunc(slices.Collect(v.Suspensions()), isSuspended) {
		return "", api.BadRequestf("queue %v", err)
	}
	return hop.Queue(), nil
}

// MinConnections returns the lowest limit on connections that the members can keep
// to. Each of them needs one to deliver its own mail.
func MinConnections(v *tables.View) int {
	return tables.Count(v.Settings().Members, func(m tables.Member) bool { return !m.Witness && !m.IsRetired() })
}

// CheckConnectionLimit returns an error if h's limit is below [MinConnections].
func CheckConnectionLimit(v *tables.View, h directory.NextHop) error {
	members := MinConnections(v)
	if h.MaxConnections == 0 || h.MaxConnections >= members {
		return nil
	}
	return fmt.Errorf("connections-max is %d, but each of the %d members needs a connection", h.MaxConnections, members)
}

// FlowQueue returns the name under which a queue appears in the mail flow
// diagram. The queues for domains that are routed by MX lookup all share one
// name, because there may be thousands of them. ok is false for a queue that
// has no destination server, such as mail.FailQueue.
func FlowQueue(queue mail.QueueKey) (name mail.QueueKey, ok bool) {
	if directory.HopOf(queue).IsMX() {
		return directory.Addr(directory.AnyMX).Queue(), true
	}
	return queue, queue.Kind() != ""
}

var (
	mailAddress  = regexp.MustCompile(`[^\s"<>\\]+@[^\s"<>\\]+`)
	localAddress = regexp.MustCompile(`\S+->`) // as in the network error "read tcp LOCAL->REMOTE"
	// statusCode matches an enhanced status code, such as 4.2.2.
	statusCode = regexp.MustCompile(`^[245]\.\d{1,3}\.\d{1,3}$`)
	// hostName matches a name such as mx1.example.org, but not 10.0.0.1 or 1.5.
	hostName = regexp.MustCompile(`^([\w-]+\.)+[a-zA-Z][\w-]*$`)
)

// Cause normalizes a server reply so that messages failing for the same reason
// can be grouped together. It replaces email addresses, times, numbers and IDs
// with an ellipsis, but keeps the first word (the reply code), enhanced status
// codes and hostnames. For example,
//
//	452 4.2.2 <anna@example.org> over quota by 1200 bytes
//
// becomes
//
//	452 4.2.2 <…> over quota by … bytes
func Cause(reply string) string {
	const omitted = "…"
	reply = mailAddress.ReplaceAllString(reply, omitted)
	if strings.Contains(reply, "->") { // the pattern is slow, and we may be called for every queued recipient
		reply = localAddress.ReplaceAllString(reply, "")
	}

	words := strings.Fields(reply)
	for i, word := range words {
		core := strings.Trim(word, `.,:;!?()<>{}"'`)
		if i > 0 && isVariable(core) {
			words[i] = strings.Replace(word, core, omitted, 1)
		}
	}
	return strings.Join(slices.Compact(words), " ")
}

// isVariable reports whether word looks like a time, number or ID. It assumes
// that any word with a digit is one, except for status codes, URLs, hosts and
// short names such as IPv4 or TLS1.2.
func isVariable(word string) bool {
	const maxName = 7 // longest word that counts as a short name
	if !strings.ContainsAny(word, "0123456789") || statusCode.MatchString(word) || strings.Contains(word, "://") {
		return false
	}
	host, _, _ := strings.Cut(word, ":")
	_, portErr := netip.ParseAddrPort(word)
	_, addressErr := netip.ParseAddr(strings.Trim(word, "[]"))
	isHost := portErr == nil || addressErr == nil || hostName.MatchString(host)
	beginsWithDigit := word[0] >= '0' && word[0] <= '9'
	return !isHost && (len(word) > maxName || beginsWithDigit)
}
