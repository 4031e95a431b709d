package view

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file has the names by which waiting mail is grouped for administrators: the name of its queue, which is
// its destination, and the cause of its delay.

// QueueName expands the name that an administrator has typed to the full name of a queue, such as "db/DB1". A
// database stands for the queue of its new mail, and a next hop for the queue of the mail that is relayed to it.
// The empty name stands for all queues.
func QueueName(v *tables.View, name string) (mail.QueueKey, error) {
	key := mail.QueueKey(name)
	switch {
	case key == mail.EveryQueue, key == mail.UnroutedQueue, key == mail.FailQueue, key.Kind() == mail.QueueRelay:
		return key, nil
	case strings.Contains(name, "://"), strings.HasPrefix(name, directory.MX+":"):
		return mail.QueueRelay.Key(name), nil
	case !strings.Contains(name, "/"):
		key = mail.QueueDatabase.Key(name)
	case key.Kind() != mail.QueueDatabase && key.Kind() != mail.QueueResubmit:
		return "", api.BadRequestf("queue %q: want db/NAME, resubmit/NAME or relay/NEXTHOP, as shown by queue list", name)
	}
	d, ok := v.Database(key.Name())
	if !ok {
		return "", api.NotFoundf("database %q not found", key.Name())
	}
	return key.Kind().Key(d.Name), nil
}

// FlowQueue returns the name under which the diagram of the mail flow shows a queue. All domains that are found
// by MX records share one name, because there may be thousands. FlowQueue returns false for a queue that leads
// to no server, such as the queue of notices.
func FlowQueue(queue mail.QueueKey) (name mail.QueueKey, ok bool) {
	const byMX = directory.MX + ":"
	if strings.HasPrefix(queue.NextHop(), byMX) {
		return mail.QueueRelay.Key(byMX), true
	}
	return queue, queue.Kind() != ""
}

var (
	// mailAddress matches addresses in replies of mail servers.
	mailAddress  = regexp.MustCompile(`[^\s"<>\\]+@[^\s"<>\\]+`)
	localAddress = regexp.MustCompile(`\S+->`) // in errors of connections: "read tcp LOCAL->REMOTE"
	statusCode   = regexp.MustCompile(`^[245]\.\d{1,3}\.\d{1,3}$`)
	hostName     = regexp.MustCompile(`^([\w-]+\.)+[a-zA-Z][\w-]*$`)
)

// Cause reduces a reply to its cause, so that messages that fail for the same reason can be counted together. It
// removes mail addresses, times, numbers and IDs. The code of the reply and the names of hosts remain.
func Cause(reply string) string {
	const omitted = "…"
	reply = mailAddress.ReplaceAllString(reply, omitted)
	words := strings.Fields(localAddress.ReplaceAllString(reply, ""))
	for i, word := range words {
		core := strings.Trim(word, `.,:;!?()<>{}"'`)
		if i > 0 && isVariable(core) {
			words[i] = strings.Replace(word, core, omitted, 1)
		}
	}
	return strings.Join(slices.Compact(words), " ")
}

// isVariable reports whether a word is probably a time, a number or an ID. These contain digits, as do
// status codes, hosts, and short names such as IPv4 or TLS1.2.
func isVariable(word string) bool {
	const nameMax = 7 // characters
	if !strings.ContainsAny(word, "0123456789") || statusCode.MatchString(word) || strings.Contains(word, "://") {
		return false
	}
	host, _, _ := strings.Cut(word, ":")
	_, portErr := netip.ParseAddrPort(word)
	_, addressErr := netip.ParseAddr(strings.Trim(word, "[]"))
	isHost := portErr == nil || addressErr == nil || hostName.MatchString(host)
	beginsWithDigit := word[0] >= '0' && word[0] <= '9'
	return !isHost && (len(word) > nameMax || beginsWithDigit)
}
