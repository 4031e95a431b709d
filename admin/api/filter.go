package api

import (
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// FilterNames are the query parameters that select messages. They are the same in all
// requests, and the command line has a flag for each.
var FilterNames = []string{"id", "sender", "recipient", "user", "message_id", "database", "queue", "state", "older", "newer",
	"size", "member", "request", "reason_match", "start", "end", "limit"}

// Filter selects messages that match all fields. An empty field matches every message.
type Filter struct {
	IDs               []mail.ID
	Sender, Recipient *regexp.Regexp
	User              *regexp.Regexp // name that the client authenticated with
	MessageID         string
	Database, Member  string
	Queues            []mail.QueueKey // see QueueOrder
	States            []State
	Older, Newer      time.Duration
	SizeMin, SizeMax  int64 // SizeMax 0: no limit
	Reason            *regexp.Regexp
	Start, End        Moment
	Request           uint64 // 0: any
	Given             bool   // a parameter other than the limit was given
}

// ParseFilter reads a filter from query parameters, and ignores those that are not in
// FilterNames.
func ParseFilter(q url.Values) (Filter, error) {
	var f Filter
	for _, name := range FilterNames {
		for _, text := range q[name] {
			if text == "" { // probably an unset variable of a script, which must not select everything
				return Filter{}, BadRequestf("%s is empty", strings.ReplaceAll(name, "_", "-"))
			}
			if err := f.setField(name, text); err != nil {
				return Filter{}, BadRequestf("%s: %v", strings.ReplaceAll(name, "_", "-"), err)
			}
			f.Given = f.Given || name != "limit"
		}
	}
	return f, nil
}

// States returns the values of the parameter "state". The state of a recipient selects the
// messages that have such a recipient.
func States() []State {
	return slices.Concat(messageStates, collectiveStates, protectionStates, recipientStates)
}

func (f *Filter) setField(name, text string) (err error) {
	switch name {
	case "id":
		var id mail.ID
		id, err = mail.ParseID(text)
		f.IDs = append(f.IDs, id)
	case "sender":
		f.Sender, err = compileAddress(text)
	case "recipient":
		f.Recipient, err = compileAddress(text)
	case "user":
		f.User, err = compileAddress(text) // many user names are addresses
	case "message_id":
		f.MessageID = "<" + strings.Trim(text, "<>") + ">"
	case "database":
		f.Database = text
	case "queue":
		f.Queues = append(f.Queues, mail.QueueKey(text))
	case "member":
		f.Member = text
	case "state":
		err = f.addStates(text)
	case "older":
		f.Older, err = mail.ParseDuration(text)
	case "newer":
		f.Newer, err = mail.ParseDuration(text)
	case "size":
		f.SizeMin, f.SizeMax, err = parseSizeRange(text)
	case "request":
		if f.Request, err = strconv.ParseUint(text, 10, 64); err != nil || f.Request == 0 {
			err = BadRequestf("%q is not the ID of a resubmit request", text)
		}
	case "reason_match":
		f.Reason, err = regexp.Compile("(?i)" + text)
	case "start":
		f.Start, err = ParseMoment(text)
	case "end":
		f.End, err = ParseMoment(text)
	case "limit":
		_, err = ParseLimit(url.Values{"limit": {text}})
	}
	return err
}

// IncludesFinished reports whether finished messages are selected if no state is given. This
// is the case if the filter names messages or the request that created them.
func (f *Filter) IncludesFinished() bool {
	return len(f.IDs) > 0 || f.MessageID != "" || f.Request != 0
}

// ActiveOnly reports whether the filter selects no finished message.
func (f *Filter) ActiveOnly() bool {
	if len(f.States) == 0 {
		return !f.IncludesFinished()
	}
	active := []State{StateActive, StatePending, StateNoShadow, StateFewer}
	return !slices.ContainsFunc(f.States, func(s State) bool {
		return s == StateSafetyNet || !slices.Contains(messageStates, s) && !slices.Contains(active, s)
	})
}

func (f *Filter) addStates(text string) error {
	for s := range strings.SplitSeq(text, ",") {
		if !slices.Contains(States(), State(s)) {
			return BadRequestf("%q is not one of %s", s, ops.List(States()))
		}
		f.States = append(f.States, State(s))
	}
	return nil
}

// compileAddress compiles a pattern for addresses: an address, "@domain" for all addresses
// of a domain, or "<>" for the null reverse-path. "*" matches any text. Case does not
// matter, nor do quotes around the local part.
func compileAddress(s string) (*regexp.Regexp, error) {
	switch {
	case s == "<>":
		return regexp.Compile("^$")
	case strings.HasPrefix(s, "@"):
		s = "*" + s
	}
	pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.Trim(s, "<>")), `\*`, ".*")
	if at := strings.LastIndexByte(pattern, '@'); at >= 0 {
		pattern = `"?` + strings.Trim(pattern[:at], `"`) + `"?` + pattern[at:]
	}
	return regexp.Compile("(?i)^" + pattern + "$")
}

// parseSizeRange parses "1MB" or "1MB.." (at least), "..5MB" (at most), and "1MB..5MB". A
// high of 0 means no limit.
func parseSizeRange(s string) (low, high int64, err error) {
	from, to, _ := strings.Cut(s, "..")
	if from != "" || to == "" {
		if low, err = mail.ParseSize(from); err != nil {
			return 0, 0, err
		}
	}
	if to != "" {
		if high, err = mail.ParseSize(to); err != nil {
			return 0, 0, err
		}
		if high < max(low, 1) {
			return 0, 0, BadRequestf("%q is an empty range", s)
		}
	}
	return low, high, nil
}

// ParseLimit returns the maximum number of items in a list, or -1 if there is none.
func ParseLimit(q url.Values) (int, error) {
	if !q.Has("limit") {
		return -1, nil
	}
	n, err := strconv.Atoi(q.Get("limit"))
	if err != nil || n < 1 {
		return 0, BadRequestf("limit: %q is not a positive number", q.Get("limit"))
	}
	return n, nil
}
