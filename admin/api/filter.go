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

	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// Administrators select messages and events with filters, such as "sender" or "older". This file defines and
// parses them once for the server and its clients, so that a filter means the same in every command.
//
// A message is active while it is in the queue. It is finished when no recipient is pending, and is then kept in
// the Safety Net, so that a resubmit request can send it again. By default, a filter selects only active messages.

// FilterHelp describes the query parameters that narrow down a list. A name has the same meaning in all
// requests. The flags of the command line and the OpenAPI document are made from these texts.
var FilterHelp = map[string]string{
	"id":           "queue `ID` of a message",
	"message_id":   "`ID` from the Message-ID header",
	"address":      "sender or recipient `ADDRESS`, or @DOMAIN; * is a wildcard",
	"sender":       "sender `ADDRESS`, @DOMAIN, or <> for the null sender; * is a wildcard",
	"recipient":    "recipient `ADDRESS` or @DOMAIN; * is a wildcard",
	"user":         "sender's login `NAME`; * is a wildcard",
	"client":       "client `IP` address; for the queue and Safety Net, also a network or user shown by \"status\"",
	"subject":      "whole `WORDS` that must all appear in the subject",
	"words":        "`WORDS` that must all appear in the sender, a recipient, the subject or the upstream Postfix queue ID",
	"database":     "mailbox database `NAME`",
	"queue":        "recipient's queue `NAME`, as shown by \"queue list\", or a next hop such as smtp://host:25",
	"state":        "message or recipient `STATE`, or a comma-separated list",
	"size":         "size range `MIN..MAX`, such as 1MB.. or ..10KB",
	"member":       "`NAME` of the primary or shadow server",
	"request":      "`ID` of the resubmit request that created the message",
	"reason_match": "`REGEXP` matching a recipient's last reply or error, or the quarantine reason",
	"newer":        "arrived or occurred at or after `TIME`",
	"older":        "arrived or occurred before `TIME`",
	"start":        "delivered to a mailbox at or after `TIME`",
	"end":          "delivered to a mailbox before `TIME`",
	"kind":         "event `KIND`, or a comma-separated list",
	"made_by":      "`NAME` of the administrator who made the change",
	"object":       "object `NAME`, such as min-voters, m3 or DB1, or an object type, such as parameter",
	"after":        "occurred after the event with this `INDEX`",
	"limit":        "at most `N` results",
}

// FilterNames are the filters for messages, in the queue, the Safety Net and the tracking records.
var FilterNames = []string{
	"id", "address", "sender", "recipient", "user", "client", "message_id", "subject", "words", "database", "queue", "state",
	"older", "newer", "size", "member", "request", "reason_match", "start", "end", "limit",
}

// TimeFilters are the filters whose value is a Moment.
var TimeFilters = []string{"newer", "older", "start", "end"}

// listFilters are the filters that can be repeated.
var listFilters = []string{"id", "queue", "state"}

// Filter selects messages that match all fields. An empty field matches every message. FilterHelp describes the
// fields, and view.Selection compares them with messages.
type Filter struct {
	IDs       []mail.ID `json:"IDs"`
	Address   string    `json:"Address"` // pattern for CompileAddress, as are Sender, Recipient and User
	Sender    string    `json:"Sender"`
	Recipient string    `json:"Recipient"`
	User      string    `json:"User"`      // many user names are addresses
	Client    string    `json:"Client"`    // IP address, or the name of a mail.Client
	MessageID string    `json:"MessageID"` // with angle brackets
	Subject   string    `json:"Subject"`
	// Words are separated by spaces. Each must occur in the sender, a recipient or the subject, also as a part of a
	// longer word. A word for which IsAddress is true must be the sender, a recipient or the Message-ID.
	Words    string          `json:"Words"`
	Database string          `json:"Database"`
	Member   string          `json:"Member"`
	Queues   []mail.QueueKey `json:"Queues"` // see QueueOrder
	States   []State         `json:"States"`
	Newer    Moment          `json:"Newer"` // with Older, limits the time when the message was accepted
	Older    Moment          `json:"Older"`
	SizeMin  int64           `json:"SizeMin"` // bytes
	SizeMax  int64           `json:"SizeMax"` // bytes; 0 means no upper limit
	Reason   string          `json:"Reason"`  // for CompilePattern
	Start    Moment          `json:"Start"`   // with End, limits the time of a delivery in the Safety Net
	End      Moment          `json:"End"`
	Request  uint64          `json:"Request"` // ID of the resubmit request that created the message
	Limit    int             `json:"Limit"`   // 0 if none was given
	Given    bool            `json:"Given"`   // a parameter other than the limit was given

	// Before continues a search in the tracking records at Tracked.Next, because many messages can have the same time.
	Before mail.ID `json:"Before"`
	// Records selects the tracking records as they are stored. Otherwise a resubmission is left out if its original is
	// selected too, unless IDs is set, and messages are added that the boundary keeps for longer than their records.
	Records bool `json:"Records"`
}

// wordsMax limits the words of a search, because each address needs memory for each day of the tracking index.
const wordsMax = 50

// wildcardsMax limits the "*" in these words, and in any other pattern for addresses, because a pattern is compared
// with each address of each record.
const wildcardsMax = 8

// ParseFilter reads a filter from query parameters, and ignores those that are not in
// FilterNames.
func ParseFilter(q url.Values) (Filter, error) {
	return ParseLabeledFilter(q, strings.NewReplacer("_", "-").Replace)
}

// ParseLabeledFilter is like [ParseFilter], but each error starts with the
// caller's label for the invalid parameter, such as a flag name.
func ParseLabeledFilter(q url.Values, label func(param string) string) (Filter, error) {
	var f Filter
	for _, name := range FilterNames {
		if len(q[name]) > 1 && !slices.Contains(listFilters, name) {
			return Filter{}, BadRequestf("%s takes one value", label(name))
		}
		for _, text := range q[name] {
			if strings.TrimSpace(text) == "" { // probably an unset variable of a script, which must not select everything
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

	case "words":
		f.Words = text
		if len(strings.Fields(text)) > wordsMax || strings.Count(text, "*") > wildcardsMax {
			err = BadRequestf("a search is limited to %d words and %d wildcards", wordsMax, wildcardsMax)
		}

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

	case "older":
		f.Older, err = ParseMoment(text)

	case "newer":
		f.Newer, err = ParseMoment(text)

	case "size":
		f.SizeMin, f.SizeMax, err = parseSizeRange(text)

	case "request":
		f.Request, err = strconv.ParseUint(text, 10, 64)
		if err != nil || f.Request == 0 {
			err = BadRequestf("%q is not a resubmit request ID", text)
		}

	case "reason_match":
		f.Reason = text
		_, err = CompilePattern(text)

	case "start":
		f.Start, err = ParseMoment(text)

	case "end":
		f.End, err = ParseMoment(text)

	case "limit":
		f.Limit, err = ParseLimit(url.Values{"limit": {text}})
	}
	return err
}

// checkAddress refuses an address without a domain, which would look as if there was no mail. Only postmaster and
// patterns may have none.
func checkAddress(text string) error {
	needsNoDomain := text == "<>" || strings.EqualFold(text, "postmaster")
	if !needsNoDomain && !strings.ContainsAny(text, "@*") {
		return BadRequestf("%q is not a complete address; use NAME@DOMAIN, or @DOMAIN for a whole domain", text)
	}
	_, err := CompileAddress(text)
	return err
}

// IncludesFinished reports whether finished messages are selected if no state is given. This
// is the case if the filter names messages, the request that created them, or a time of delivery.
func (f *Filter) IncludesFinished() bool {
	return len(f.IDs) > 0 || f.MessageID != "" || f.Request != 0 || f.SelectsDeliveries()
}

// SelectsDeliveries reports whether the filter limits the time of delivery.
func (f *Filter) SelectsDeliveries() bool { return !f.Start.IsZero() || !f.End.IsZero() }

// ActiveOnly reports whether the filter selects no finished message, so that a search can skip the Safety Net.
func (f *Filter) ActiveOnly() bool {
	if len(f.States) == 0 {
		return !f.IncludesFinished()
	}
	onlyWhileActive := []State{StateActive, StatePending, StateNoShadow, StateFewHolders}
	// Of the states of messages, only one is finished. Most other states, such as those of recipients, fit both kinds.
	mayBeFinished := func(s State) bool {
		if slices.Contains(messageStates, s) {
			return s == StateSafetyNet
		}
		return !slices.Contains(onlyWhileActive, s)
	}
	return !slices.ContainsFunc(f.States, mayBeFinished)
}

// ParseChoices splits the values of a parameter at commas. It returns an error if a part is not allowed.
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

// ParsePeriod returns the times of the filters "newer" and "older". The time of a missing filter is zero.
func ParsePeriod(q url.Values, now mail.Time) (start, end mail.Time, err error) {
	newer, err := ParseMoment(q.Get("newer"))
	if err != nil {
		return 0, 0, BadRequestf("newer: %v", err)
	}
	older, err := ParseMoment(q.Get("older"))
	if err != nil {
		return 0, 0, BadRequestf("older: %v", err)
	}
	return newer.Of(now), older.Of(now), CheckInterval(newer, older, now)
}

// CompileAddress compiles a pattern for addresses: an address, "@domain" for all addresses
// of a domain, or "<>" for the null reverse-path. "*" matches any text. Case does not
// matter, nor do quotes around the local part.
func CompileAddress(s string) (*regexp.Regexp, error) {
	switch {
	case strings.Count(s, "*") > wildcardsMax:
		return nil, errors.New("the pattern has too many wildcards")
	case s == "<>":
		return regexp.Compile("^$")
	case strings.HasPrefix(s, "@"):
		s = "*" + s
	}
	pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.Trim(s, "<>")), `\*`, ".*")
	if at := strings.LastIndexByte(pattern, '@'); at >= 0 {
		pattern = `"?` + strings.Trim(pattern[:at], `"`) + `"?` + pattern[at:]
	}
	return CompilePattern("^" + pattern + "$")
}

// Limits of a pattern. Even a reader may search, and a short pattern with many repetitions compiles to hundreds of megabytes.
const (
	patternBytesMax = 1000
	patternStepsMax = 10_000
)

// CompilePattern compiles a regular expression that ignores case. It returns an error if the expression is too large.
func CompilePattern(text string) (*regexp.Regexp, error) {
	if len(text) > patternBytesMax {
		return nil, errors.New("the pattern is too long")
	}
	text = "(?i)" + text
	if parsed, err := syntax.Parse(text, syntax.Perl); err == nil && countSteps(parsed) > patternStepsMax {
		return nil, errors.New("the pattern has too many repetitions")
	}
	return regexp.Compile(text)
}

// countSteps estimates the size of an expression after its repetitions are written out.
func countSteps(re *syntax.Regexp) int {
	steps := 1 + len(re.Rune)
	for _, part := range re.Sub {
		steps += countSteps(part)
	}
	return steps * max(1, re.Min, re.Max)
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

// NoLimit is the limit of a list whose length is not limited.
const NoLimit = math.MaxInt

// ParseLimit returns the maximum number of items in a list, or NoLimit.
func ParseLimit(q url.Values) (int, error) {
	if !q.Has("limit") {
		return NoLimit, nil
	}
	n, err := strconv.Atoi(q.Get("limit"))
	if err != nil || n < 1 {
		return 0, BadRequestf("limit: %q is not a positive number", q.Get("limit"))
	}
	return n, nil
}
