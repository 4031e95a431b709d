package api

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"

	"golang.org/x/text/unicode/norm"
)

// This file turns free-text searches, such as "from supplier to anna since
// Friday", into filters. The web console and the command line do this on the
// client side, because only they know the user's time zone.

// punctuation lists the characters trimmed from both ends of a word.
const punctuation = `,;.!?/"'()[]„“”「」、。`

var addressFilters = map[string]string{"from": "sender", "to": "recipient"}

// ParseSearch converts a free-text search into query parameters for GET
// /v1/tracking. It recognizes times after "since" and "before", parts of addresses
// after "from" and "to", queue IDs, and client IP addresses. Everything else goes
// into [Filter.Search]. Times are interpreted in now's time zone.
func ParseSearch(text string, now time.Time) url.Values {
	q := url.Values{}
	typed := strings.Fields(text)

	// Assign each word to a filter based on what it looks like. The
	// words "from" and "to" are dropped, and only affect the next word.
	var addressFilter string // "sender" or "recipient" if the previous word was "from" or "to"
	var words []string
	for _, word := range extractTimes(typed, now, q) {
		word = strings.Trim(word, punctuation)
		_, idErr := mail.ParseID(word)
		_, ipErr := netip.ParseAddr(word)
		nextAddressFilter := addressFilters[strings.ToLower(word)]
		switch {
		case word == "" || nextAddressFilter != "":
		case addressFilter != "" && IsAddress(word):
			q.Set(addressFilter, word)
		case idErr == nil:
			q.Set("id", word)
		case ipErr == nil:
			q.Set("client", word)
		case addressFilter != "":
			q.Set(addressFilter, "*"+word+"*")
		default:
			words = append(words, word)
		}
		addressFilter = nextAddressFilter
	}

	if len(words)+len(q) == 0 { // only punctuation or keywords
		words = typed
	}
	if len(words) > 0 {
		q.Set("search", strings.Join(words, " "))
	}
	return q
}

// extractTimes sets q's period from phrases such as "since last Friday 2pm" and
// "yesterday", and returns the other words.
func extractTimes(words []string, now time.Time, q url.Values) (rest []string) {
	const maxWords = 6 // as in "18 Dec 2026 at 1:50 pm"
	for i := 0; i < len(words); i++ {
		filter, edge, first, last := "newer_than", EdgeStart, i+1, min(i+maxWords, len(words)-1)
		switch strings.ToLower(words[i]) {
		case "since":
		case "before":
			filter, edge = "older_than", EdgeEnd
		case "today", "yesterday":
			first, last = i, i
		default:
			last = i
		}

		for ; last >= first; last-- { // the longest phrase wins
			moment, err := ParseLocalMoment(strings.Trim(strings.Join(words[first:last+1], " "), punctuation), now, edge)
			if err == nil && !moment.IsZero() {
				value, _ := moment.MarshalText()
				q.Set(filter, string(value))
				break
			}
		}
		if last >= first {
			i = last
		} else {
			rest = append(rest, words[i])
		}
	}
	return rest
}

// Search returns one page of the messages that match a free-text search and filters,
// which override it. get must call GET /v1/tracking.
//
// [ParseSearch] has to guess what each word means, and gets it wrong for a subject
// such as "Host 10.1.2.3 is down since 14:30". Unless it only finds plain words, we
// therefore also look for the text in the subject, and merge the results.
func Search(text string, filters url.Values, now time.Time, get func(url.Values) (Tracked, error)) (Tracked, error) {
	search := func(q url.Values) (Tracked, error) {
		maps.Copy(q, filters)
		return get(q)
	}

	q := ParseSearch(text, now)
	isPlain := len(q) == 0 || len(q) == 1 && q.Has("search") && !slices.ContainsFunc(strings.Fields(q.Get("search")), IsAddress)
	found, err := search(maps.Clone(q))
	problem, _ := errors.AsType[*Problem](err)
	isInvalid := problem != nil && problem.Status == http.StatusBadRequest
	if isPlain && err == nil || err != nil && !isInvalid {
		return found, err
	}

	if phrases := moveNamesToSubject(q); err == nil && len(found.Items) == 0 && !found.More && len(phrases) > 0 {
		other, _ := search(q) // empty if subjects aren't tracked
		if other.Items = keepSubjects(other.Items, phrases...); len(other.Items) > 0 {
			found = other
		}
	}

	bySubject, _ := search(querySubject(text)) // likewise
	switch bySubject.Items = keepSubjects(bySubject.Items, text); {
	case len(bySubject.Items) == 0 && (!bySubject.TimedOut || len(found.Items) > 0):
		return found, err
	case err != nil:
		return bySubject, nil
	}
	limit, _ := strconv.Atoi(filters.Get("limit")) // the member has checked it
	return mergePages(found, bySubject, cmp.Or(limit, DefaultTrackingLimit)), nil
}

// keepSubjects returns the messages whose subjects contain all the phrases.
func keepSubjects(list []Message, phrases ...string) []Message {
	fold := func(s string) string { return strings.Join(strings.Fields(Fold(s)), " ") }
	return slices.DeleteFunc(list, func(m Message) bool {
		return slices.ContainsFunc(phrases, func(phrase string) bool { return !strings.Contains(fold(m.Subject), fold(phrase)) })
	})
}

// moveNamesToSubject makes q look for "from WORD" and "to WORD" in the subject instead,
// as in "anna Welcome to Acme". It returns those phrases.
func moveNamesToSubject(q url.Values) (phrases []string) {
	for _, keyword := range slices.Sorted(maps.Keys(addressFilters)) {
		if name := q.Get(addressFilters[keyword]); name != "" && !strings.Contains(name, "@") {
			phrases = append(phrases, keyword+" "+strings.Trim(name, "*"))
			q.Set("subject", strings.Join(phrases, " "))
			q.Del(addressFilters[keyword])
		}
	}
	return phrases
}

// querySubject returns a query that finds at least the subjects that contain text. Whole
// words are in the index, but a selection may have cut off the first and last.
func querySubject(text string) url.Values {
	words := SubjectWords(norm.NFC.String(text))
	if len(words) <= 2 {
		return url.Values{"subject": {text}}
	}
	last := len(words) - 1
	return url.Values{
		"subject": {strings.Join(slices.Concat(words[1:last], UnspacedParts(text)), " ")},
		"search":  {words[0] + " " + words[last]},
	}
}

// DefaultTrackingLimit is the size of a page of tracking records.
const DefaultTrackingLimit = 50

// mergePages combines the pages of two searches. The result ends with the one that
// covers the shorter period, so that the next page has no gap.
func mergePages(a, b Tracked, limit int) Tracked {
	if b.More && (!a.More || b.Next.Compare(a.Next) > 0) {
		a.More, a.Next, a.TimedOut = true, b.Next, b.TimedOut
	}
	a.Unreachable = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.Unreachable, b.Unreachable))))

	a.Items = slices.DeleteFunc(append(a.Items, b.Items...), func(m Message) bool { return a.More && m.ID.Compare(a.Next) < 0 })
	slices.SortFunc(a.Items, func(x, y Message) int { return y.ID.Compare(x.ID) })
	a.Items = slices.CompactFunc(a.Items, func(x, y Message) bool { return x.ID == y.ID })
	if len(a.Items) > limit {
		a.Items, a.More, a.Next, a.TimedOut = a.Items[:limit], true, a.Items[limit-1].ID, false
	}
	return a
}

// IsAddress reports whether a search term looks like a complete address,
// @DOMAIN, an address pattern or a Message-ID. Other terms are treated as
// substrings of an address or subject.
func IsAddress(word string) bool {
	_, domain, hasAt := strings.Cut(word, "@")
	hasFullDomain := strings.Contains(domain, ".")                               // anna@example.org or @example.org
	isPattern := hasAt && strings.Contains(word, "*")                            // anna@*
	isMessageID := strings.HasPrefix(word, "<") || strings.Contains(domain, ">") // <1234@host>
	return hasFullDomain || isPattern || isMessageID
}
