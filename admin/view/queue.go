package view

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
)

// QueueName returns the full name of a queue, such as "db/DB1". A database stands for the queue of its
// new mail, and a next hop for the queue of the mail that is relayed to it. The empty name stands for all
// queues.
func QueueName(v *tables.View, name string) (string, error) {
	kind, database, ok := strings.Cut(name, "/")
	switch {
	case name == "", name == tables.UnroutedQueue, name == tables.FailQueue, strings.HasPrefix(name, "relay/"):
		return name, nil
	case strings.Contains(name, "://"), strings.HasPrefix(name, directory.MX+":"):
		return "relay/" + name, nil
	case !ok:
		kind, database = "db", name
	case kind != "db" && kind != "resubmit":
		return "", api.BadRequestf("queue %q: want db/NAME, resubmit/NAME or relay/NEXTHOP, as queue list shows it", name)
	}
	d, ok := v.Database(database)
	if !ok {
		return "", api.NotFoundf("there is no database %q", database)
	}
	return kind + "/" + d.Name, nil
}

// IsSuspended reports whether the delivery of the mail in a queue is suspended. Suspending "db/NAME"
// also suspends "resubmit/NAME".
func IsSuspended(v *tables.View, queue string) bool {
	return slices.ContainsFunc(v.Settings().Stopped, func(stopped string) bool {
		database, ok := strings.CutPrefix(stopped, "db/")
		return stopped == "" || stopped == queue || ok && queue == "resubmit/"+database
	})
}

// FlowQueue returns the name under which an api.Flow shows a queue. All domains that are found by MX
// records have the same name. It returns false for a queue that leads to no server, such as that of
// notices.
func FlowQueue(queue string) (name string, ok bool) {
	const byMX = "relay/" + directory.MX + ":"
	if strings.HasPrefix(queue, byMX) {
		return byMX, true
	}
	return queue, strings.Contains(queue, "/")
}

var (
	// MailAddress matches addresses in replies of mail servers and in filters of requests.
	MailAddress  = regexp.MustCompile(`[^\s"<>\\]+@[^\s"<>\\]+`)
	localAddress = regexp.MustCompile(`\S+->`) // in errors of connections: "read tcp LOCAL->REMOTE"
	statusCode   = regexp.MustCompile(`^[245]\.\d{1,3}\.\d{1,3}$`)
	hostName     = regexp.MustCompile(`^([\w-]+\.)+[a-zA-Z][\w-]*$`)
)

// Cause returns a reply without the parts that differ between messages that fail for the same reason:
// mail addresses, times, numbers and IDs. The code of the reply and the names of hosts remain.
func Cause(reply string) string {
	const left = "…"
	words := strings.Fields(localAddress.ReplaceAllString(MailAddress.ReplaceAllString(reply, left), ""))
	for i, word := range words {
		core := strings.Trim(word, `.,:;!?()<>{}"'`)
		if i > 0 && isVariable(core) {
			words[i] = strings.Replace(word, core, left, 1)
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
	_, notPort := netip.ParseAddrPort(word)
	_, notAddress := netip.ParseAddr(strings.Trim(word, "[]"))
	return notPort != nil && notAddress != nil && !hostName.MatchString(host) && (len(word) > nameMax || word[0] >= '0' && word[0] <= '9')
}
