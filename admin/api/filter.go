package api

import (
	"errors"
	"math"
	"net/url"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Administrators select messages and events with filters such as "sender" and
// "older_than". The server and its clients share the definitions and parser in this
// file, so a filter means the same thing in every command.
//
// By default, filters only select active messages.

// FilterHelp maps each filter's query parameter to its help text, which is used
// for both command-line flags and the OpenAPI document. The text in backquotes
// names the flag's value, as in package flag. Filters that aren't in
// [FilterNames] apply to events, and are parsed by the server.
var FilterHelp = map[string]string{
	"id":          "queue `ID` of a message",
	"message_id":  "`ID` from the Message-ID header",
	"address":     "sender or recipient `ADDRESS`, or @DOMAIN; * is a wildcard",
	"sender":      "sender `ADDRESS`, @DOMAIN, or <> for the null sender; * is a wildcard",
	"recipient":   "recipient `ADDRESS` or @DOMAIN; * is a wildcard",
	"user":        "sender's login `NAME`; * is a wildcard",
	"application": "`NAME` of the sender's application or, if that isn't declared, its login or IP address",
	"client":      "client `IP` address; for the queue and Safety Net, also a network or user shown by \"status\"",
	"subject":     "whole `WORDS` that must all appear in the subject",
	"search":      "`WORDS` that must all appear in the sender, a recipient, the subject or the upstream Postfix queue ID",
	"database":    "mailbox database `NAME`",
	"queue":       "recipient's queue `NAME`, as shown by \"queue list\", or a next hop such as smtp://host:25",
	"state":       "message or recipient `STATE`, or a comma-separated list",
	"size":        "size range `MIN..MAX`, such as 1MB.. or ..10KB",
	"member":      "`NAME` of the primary or shadow server",
	"request":     "`ID` of the resubmit request that created the message",
	"error_match": "`REGEXP` matching a recipient's last reply or error, or the quarantine reason",
	"newer_than":  "arrived or occurred at or after `TIME`",
	"older_than":  "arrived or occurred before `TIME`",
	"start":       "delivered to a mailbox at or after `TIME`",
	"end":         "delivered to a mailbox before `TIME`",
	"kind":        "event `KIND`, or a comma-separated list",
	"made_by":     "`NAME` of the administrator who made the change",
	"object":      "object `NAME`, such as min-voters, m3 or DB1, or an object type, such as parameter",
	"after":       "occurred after the event with this `INDEX`",
	"limit":       "at most `N` results",
}

// FilterNames lists the filters for messages in the queue, the Safety Net and
// the tracking records.
var FilterNames = []string{
	"id", "address", "sender", "recipient", "user", "application", "client", "message_id", "subject", "search", "database", "queue",
	"state", "older_than", "newer_than", "size", "member", "request", "error_match", "start", "end", "limit",
}

// TimeFilters lists the filters that take a [Moment].
var TimeFilters = []string{"newer_than", "older_than", "start", "end"}

// repeatableFilters lists the filters that may be given more than once.
var repeatableFilters = []string{"id", "queue", "state"}

// Filter selects the messages that match all of its non-empty fields. See
// [FilterHelp] for what the fields mean, and Selection in package admin/view
// for the matching. Members send it to each other as JSON when searching the
// tracking records (the history of past messages). Only such searches use
// Before and Records, which [ParseFilter] doesn't set.
type Filter struct {
	IDs       []mail.ID `json:"IDs"`
	Address   string    `json:"Address"` // a CompileAddress pattern, like Sender, Recipient and User
	Sender    string    `json:"Sender"`
	Recipient string    `json:"Recipient"`
	User      string    `json:"User"` // login name, which may or may not be an address
	// Application is normalized by directory.ApplicationKey.
	Application string `json:"Application,omitempty"`
	// Client is an IP address, or the username or network that the message's
	// disk space is charged to.
	Client    string `json:"Client"`
	MessageID string `json:"MessageID"` // including angle brackets
	Subject   string `json:"Subject"`
	// Search is a space-separated list of search terms. Each must be a substring
	// of the sender, a recipient, the subject or the upstream queue ID. If
	// IsAddress is true for a term, it must instead match the whole sender,
	// recipient or Message-ID.
	Search     string          `json:"Search"`
	Database   string          `json:"Database"`
	Member     string          `json:"Member"`
	Queues     []mail.QueueKey `json:"Queues"` // such as "db/DB1"; see QueueRequest for the syntax
	States     []State         `json:"States"`
	NewerThan  Moment          `json:"NewerThan"` // NewerThan and OlderThan bound the time of acceptance or, in tracking, of a failure
	OlderThan  Moment          `json:"OlderThan"`
	MinSize    int64           `json:"SizeMin"`    // in bytes
	MaxSize    int64           `json:"SizeMax"`    // in bytes; 0 means no limit
	ErrorMatch string          `json:"ErrorMatch"` // a CompilePattern expression
	Start      Moment          `json:"Start"`      // Start and End bound the time of a Safety Net delivery
	End        Moment          `json:"End"`
	Request    uint64          `json:"Request"`
	Limit      int             `json:"Limit"` // 0 if not specified
	Given      bool            `json:"Given"` // whether any filter other than limit was specified

	// Before is the pagination cursor. Only messages with lower IDs match. It's
	// taken from Tracked.Next on the previous page. A time wouldn't work,
	// because many messages can share one.
	Before mail.ID `json:"Before"`
	// Records makes a tracking search return the records exactly as stored.
	// Without it, the results are adjusted for human readers in two ways. A
	// resubmitted message is hidden if its original also matches, unless IDs is
	// set. And messages that are still retained are included even if their
	// tracking records have expired.
	Records bool `json:"Records"`
}

// maxWords limits the number of search terms. A term that is an address is
// looked up in the tracking index, which uses memory for every day that the
// index covers.
const maxWords = 50

// maxWildcards limits the number of "*" in a search or address pattern, since a
// pattern has to be matched against every address in every record.
const maxWildcards = 8

// ParseFilter parses a filter from query parameters, ignoring any that aren't
// in [FilterNames]. An empty or invalid value results in a 400 [*Problem],
// which names the parameter with hyphens, as in "message-id".
func ParseFilter(q url.Values) (Filter, error) {
	return ParseLabeledFilter(q, strings.NewReplacer("_", "-").Replace)
}

// ParseLabeledFilter is like [ParseFilter], but each error starts with the
// caller's label for the invalid parameter, such as a flag name.
func ParseLabeledFilter(q url.Values, label func(param string) string) (Filter, error) {
	var f Filter
	for _, name := range FilterNames {
		if len(q[name]) > 1 && !slices.Contains(repeatableFilters, name) {
			return Filter{}, BadRequestf("%s takes one value", label(name))
		}
		for _, text := range q[name] {
			if strings.TrimSpace(text) == "" { // probably an unset shell variable, so don't select everything
				return Filter{}, BadRequestf("%s is empty", label(name))
			}
			if err := f.setField(name, text); err != nil {
				return Filter{}, BadRequestf("%s: %v", label(name), err)
			}
			f.Given = f.Given || name != "limit"
		}
	}
	return f, nil
}

// States returns the valid values for the "state" filter. Each message is in
// exactly one of messageStates, and collectiveStates match several of those at
// once. protectionStates describe missing redundancy or content. A recipient
// state selects the messages that have a recipient in that state.
func States() []State {
	return slices.Concat(messageStates, collectiveStates, protectionStates, recipientStates)
}

// setField validates text and stores it in the field for the query parameter name.
func (f *Filter) setField(name, text string) (err error) {
	switch name {
	case "id":
		var id mail.ID
		id, err = mail.ParseID(text)
		f.IDs = append(f.IDs, id)

	case "address":
		f.Address, err = text, checkAddress(text)

	case "sender":
		f.Sender, err = text, checkAddress(text)

	case "recipient":
		f.Recipient, err = text, checkAddress(text)

	case "user":
		f.User = text
		_, err = CompileAddress(text)

	case "subject":
		f.Subject = text
		if !strings.ContainsFunc(text, isPartOfWord) {
			err = BadRequestf("%q has no searchable words; use letters or digits", text)
		}

	case "search":
		f.Search = text
		if len(strings.Fields(text)) > maxWords || strings.Count(text, "*") > maxWildcards {
			err = BadRequestf("a search is limited to %d words and %d wildcards", maxWords, maxWildcards)
		}

	case "application":
		f.Application = directory.ApplicationKey(text)

	case "client":
		f.Client = text

	case "message_id":
		f.MessageID = "<" + strings.Trim(text, "<>") + ">"

	case "database":
		f.Database = text

	case "queue":
		f.Queues = append(f.Queues, mail.QueueKey(text))

	case "member":
		f.Member = text

	case "state":
		var states []State
		states, err = ParseChoices([]string{text}, States())
		f.States = append(f.States, states...)

	case "older_than":
		f.OlderThan, err = ParseMoment(text)

	case "newer_than":
		f.NewerThan, err = ParseMoment(text)

	case "size":
		f.MinSize, f.MaxSize, err = parseSizeRange(text)

	case "request":
		f.Request, err = strconv.ParseUint(text, 10, 64)
		if err != nil || f.Request == 0 {
			err = BadRequestf("%q is not a resubmit request ID", text)
		}

	case "error_match":
		f.ErrorMatch = text
		_, err = CompilePattern(text)

	case "start":
		f.Start, err = ParseMoment(text)

	case "end":
		f.End, err = ParseMoment(text)

	case "limit":
		f.Limit, err = parsePositive(text)
	}
	return err
}

// checkAddress validates an address pattern. It rejects a bare local part,
// which would match nothing and wrongly suggest that there's no such mail. Only
// postmaster, "<>" and wildcard patterns can omit the domain.
func checkAddress(text string) error {
	domainOptional := text == "<>" || strings.EqualFold(text, "postmaster")
	if !domainOptional && !strings.ContainsAny(text, "@*") {
		return BadRequestf("%q is not a complete address; use NAME@DOMAIN, or @DOMAIN for a whole domain", text)
	}
	_, err := CompileAddress(text)
	return err
}

// IncludesFinished reports whether the filter selects finished messages even
// when no state is specified. It does if it selects by queue ID, Message-ID,
// resubmit request or delivery time.
func (f *Filter) IncludesFinished() bool {
	return len(f.IDs) > 0 || f.MessageID != "" || f.Request != 0 || f.SelectsDeliveries()
}

// SelectsDeliveries reports whether the filter restricts the delivery time.
func (f *Filter) SelectsDeliveries() bool { return !f.Start.IsZero() || !f.End.IsZero() }

// ActiveOnly reports whether the filter can only match active messages, in
// which case a search can skip the Safety Net.
func (f *Filter) ActiveOnly() bool {
	if len(f.States) == 0 {
		return !f.IncludesFinished()
	}
	onlyWhileActive := []State{StateActive, StatePending, StateNoShadow, StateUnderReplicated}
	// StateSafetyNet is the only message state that means finished. Most other
	// states, such as recipient states, can match active and finished messages.
	mayBeFinished := func(s State) bool {
		if slices.Contains(messageStates, s) {
			return s == StateSafetyNet
		}
		return !slices.Contains(onlyWhileActive, s)
	}
	return !slices.ContainsFunc(f.States, mayBeFinished)
}

// ParseChoices splits comma-separated parameter values into a single list. It
// returns a 400 [*Problem] if any item isn't in allowed.
func ParseChoices[T ~string](values []string, allowed []T) (chosen []T, err error) {
	for _, text := range values {
		for part := range strings.SplitSeq(text, ",") {
			if !slices.Contains(allowed, T(part)) {
				return nil, BadRequestf("%q is not one of %s", part, ops.List(allowed))
			}
			chosen = append(chosen, T(part))
		}
	}
	return chosen, nil
}

// ParsePeriod returns the times of the "newer_than" and "older_than" filters, resolved
// relative to now. A missing filter yields a zero time. It returns an error if
// a value is invalid or from isn't before until.
func ParsePeriod(q url.Values, now mail.Time) (from, until mail.Time, err error) {
	newer, err := ParseMoment(q.Get("newer_than"))
	if err != nil {
		return 0, 0, BadRequestf("newer_than: %v", err)
	}
	older, err := ParseMoment(q.Get("older_than"))
	if err != nil {
		return 0, 0, BadRequestf("older_than: %v", err)
	}
	return newer.Resolve(now), older.Resolve(now), CheckInterval(newer, older, now)
}

// CompileAddress compiles an address pattern, which is an address, "@domain"
// for a whole domain, or "<>" for the null reverse-path. A "*" matches any
// text. Matching ignores case and any quotes around the local part.
func CompileAddress(s string) (*regexp.Regexp, error) {
	switch {
	case strings.Count(s, "*") > maxWildcards:
		return nil, errors.New("the pattern has too many wildcards")
	case s == "<>":
		return regexp.Compile("^$")
	case strings.HasPrefix(s, "@"):
		s = "*" + s
	}
	// For example, anna*@example.org becomes ^"?anna.*"?@example\.org$.
	pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.Trim(s, "<>")), `\*`, ".*")
	if at := strings.LastIndexByte(pattern, '@'); at >= 0 {
		pattern = `"?` + strings.Trim(pattern[:at], `"`) + `"?` + pattern[at:]
	}
	return CompilePattern("^" + pattern + "$")
}

// Limits on a pattern's length, and on its compiled size as estimated by
// countSteps. Even read-only clients can search, and a short pattern with many
// repetitions can compile to hundreds of megabytes.
const (
	maxPatternBytes = 1000
	maxPatternSteps = 10_000
)

// CompilePattern compiles a case-insensitive regular expression. It returns an
// error if the expression is invalid or too large.
func CompilePattern(text string) (*regexp.Regexp, error) {
	if len(text) > maxPatternBytes {
		return nil, errors.New("the pattern is too long")
	}
	text = "(?i)" + text
	if parsed, err := syntax.Parse(text, syntax.Perl); err == nil && countSteps(parsed) > maxPatternSteps {
		return nil, errors.New("the pattern has too many repetitions")
	}
	return regexp.Compile(text)
}

// countSteps estimates the size of re once its repetitions are expanded.
func countSteps(re *syntax.Regexp) int {
	steps := 1 + len(re.Rune)
	for _, part := range re.Sub {
		steps += countSteps(part)
	}
	return steps * max(1, re.Min, re.Max)
}

// parseSizeRange parses a size range: "1MB" or "1MB.." (at least), "..5MB" (at
// most), or "1MB..5MB". If there's no upper limit, high is 0.
func parseSizeRange(s string) (low, high int64, err error) {
	from, to, _ := strings.Cut(s, "..")
	// If both ends are missing, let ParseSize reject the empty string.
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

// NoLimit is the limit used for a list that shouldn't be truncated.
const NoLimit = math.MaxInt

// ParseLimit parses the "limit" query parameter, which must be positive. It
// returns [NoLimit] if the parameter is absent.
func ParseLimit(q url.Values) (int, error) {
	if !q.Has("limit") {
		return NoLimit, nil
	}
	n, err := parsePositive(q.Get("limit"))
	if err != nil {
		return 0, BadRequestf("limit: %v", err)
	}
	return n, nil
}

func parsePositive(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		return 0, BadRequestf("%q is not a positive number", text)
	}
	return n, nil
}
