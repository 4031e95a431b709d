package api

import (
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"time"
	"unicode"

	"mailraft/internal/mail"
)

// This file turns free-text searches, such as "from supplier to anna since
// Friday", into filters. The web console and the command line do this on the
// client side, because only they know the user's time zone.

// timePhrase matches phrases that may specify a time. Its groups capture:
//
//   - 1: the keyword, "since" or "before"
//   - 2: the time after the keyword, such as "Friday 13:50" in "since last
//     Friday 13:50"
//   - 3: "today" or "yesterday" without a keyword, in which case groups 1 and 2
//     are empty
var timePhrase = regexp.MustCompile(`(?i)(?:^| )(?:(since|before) (?:last )?(\S+(?: \d\d?:[\d:]+)?)|(today|yesterday)(?: |$))`)

// punctuation lists the characters trimmed from both ends of a word.
const punctuation = `,;.!?/"'()[]„“”「」、。`

// ParseSearch converts a free-text search into query parameters for GET
// /v1/tracking. It recognizes times after "since" and "before", addresses after
// "from" and "to", queue IDs, and client IP addresses. Everything else goes
// into [Filter.Search]. Times are interpreted in now's time zone.
func ParseSearch(text string, now time.Time) url.Values {
	q := url.Values{}
	text = strings.Join(strings.Fields(text), " ")

	// Extract the times before splitting the text, since they can span several words.
	text = timePhrase.ReplaceAllStringFunc(text, func(phrase string) string {
		parts := timePhrase.FindStringSubmatch(phrase)
		keyword, when := parts[1], strings.Trim(parts[2]+parts[3], punctuation)
		filter, edge := "newer_than", EdgeStart
		if strings.EqualFold(keyword, "before") {
			filter, edge = "older_than", EdgeEnd
		}

		moment, err := ParseLocalMoment(when, now, edge)
		if err != nil || moment.IsZero() {
			return phrase // not a time, so it may be part of the subject
		}

		value, _ := moment.MarshalText()
		q.Set(filter, string(value))
		return " "
	})

	// Assign each remaining word to a filter based on what it looks like. The
	// words "from" and "to" are dropped, and only affect the next word.
	addressFilters := map[string]string{"from": "sender", "to": "recipient"}
	var addressFilter string // "sender" or "recipient" if the previous word was "from" or "to"
	var words []string
	for word := range strings.FieldsSeq(text) {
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
		default: // includes non-addresses after "from", as in "Greetings from Rome"
			words = append(words, word)
		}
		addressFilter = nextAddressFilter
	}

	if len(words) > 0 {
		q.Set("search", strings.Join(words, " "))
	}
	return q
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

// Edge indicates whether a time is the start or end of an interval. When
// daylight saving time ends, some local times occur twice. We pick the
// occurrence that makes the interval longer, so a resubmission won't miss any
// mail.
type Edge int

// Interval edges. The values are the direction in which chooseOccurrence looks
// for another occurrence: backward or forward in time.
const (
	EdgeStart Edge = -1
	EdgeEnd   Edge = 1
)

// chooseOccurrence returns the first (EdgeStart) or last (EdgeEnd) instant that
// has the same local time as t. For example, if clocks go back from 03:00 to
// 02:00, there are two instants called 02:30, an hour apart.
func (e Edge) chooseOccurrence(t time.Time) time.Time {
	// Find the UTC offset on the other side of any nearby clock change, and
	// shift t by the difference. If that gives the same local time, it's the
	// other occurrence.
	_, offset := t.Zone()
	_, otherOffset := t.Add(time.Duration(e) * 3 * time.Hour).Zone() // clocks never go back by more than 3 hours
	other := t.Add(time.Duration(offset-otherOffset) * time.Second)
	if other.Format(time.DateTime) == t.Format(time.DateTime) {
		return other
	}
	return t
}

// ParseLocalMoment is like [ParseMoment], but also accepts dates, day names and
// times of day in now's time zone. A day without a time means the start of that
// day, and a time without a day means today. A weekday means its most recent
// occurrence before today. If the local time is ambiguous, edge determines
// which occurrence is used.
func ParseLocalMoment(text string, now time.Time, edge Edge) (Moment, error) {
	days := map[string]time.Time{"today": now, "yesterday": now.AddDate(0, 0, -1)}
	for ago := 1; ago <= 7; ago++ {
		day := now.AddDate(0, 0, -ago)
		days[strings.ToLower(day.Weekday().String())] = day
	}

	// Replace a day name with its date, or prefix a bare time with today's date.
	local := text
	name, _, _ := strings.Cut(text, " ")
	if day, ok := days[strings.ToLower(name)]; ok {
		local = day.Format(time.DateOnly) + text[len(name):]
	} else if strings.Contains(name, ":") && !strings.Contains(name, "T") {
		local = now.Format(time.DateOnly) + " " + text
	}

	layouts := []string{time.DateOnly, "2.1.2006", "2006-01-02 15:04", time.DateTime, "2006-01-02T15:04", "2006-01-02T15:04:05"}
	for _, layout := range layouts {
		if t, err := time.ParseInLocation(layout, local, now.Location()); err == nil {
			return ParseMoment(edge.chooseOccurrence(t).Format(time.RFC3339))
		}
	}
	return ParseMoment(text)
}

// maxSubjectWords is the number of words in a subject that are searchable.
const maxSubjectWords = 24

// isUnspaced reports whether r belongs to a script that doesn't separate words
// with spaces (Chinese, Japanese and Thai), or that attaches suffixes to them
// (Korean). Text in these scripts can't be indexed by word.
func isUnspaced(r rune) bool {
	return r > unicode.MaxLatin1 && unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Hangul, unicode.Thai)
}

// SubjectWords returns the lowercased words of subject that are used by the
// "subject" filter and the tracking index. It returns at most maxSubjectWords.
func SubjectWords(subject string) []string {
	isSeparator := func(r rune) bool { return !isPartOfWord(r) || isUnspaced(r) }
	words := strings.FieldsFunc(strings.ToLower(subject), isSeparator)
	return words[:min(len(words), maxSubjectWords)]
}

func isPartOfWord(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// UnspacedParts returns the runs of Chinese, Japanese, Korean and Thai text in
// subject, which [SubjectWords] omits.
func UnspacedParts(subject string) []string {
	return strings.FieldsFunc(subject, func(r rune) bool { return !isUnspaced(r) })
}
