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

// A user who misses mail does not know filters, and says "from lieferant to anna since Friday". This file translates
// such a text for the console and the command line. They call it themselves, because only they know the time zone.

// timePhrase matches a text that may limit the time of a search, such as "since last Friday 13:50" or "yesterday".
var timePhrase = regexp.MustCompile(`(?i)(?:^| )(?:(since|before) (?:last )?(\S+(?: \d\d?:[\d:]+)?)|(today|yesterday)(?: |$))`)

// punctuation is ignored at the ends of a word.
const punctuation = `,;.!?/"'()[]„“”「」、。`

// ParseSearch returns the query parameters of GET /v1/tracking for a text. The text can have times after "since" and
// "before", addresses after "from" and "to", a queue ID, and the IP address of a client. The rest becomes
// Filter.Words.
func ParseSearch(text string, now time.Time) url.Values {
	q := url.Values{}
	text = strings.Join(strings.Fields(text), " ")

	// Take the times out of the text first, because a time can have several words.
	text = timePhrase.ReplaceAllStringFunc(text, func(phrase string) string {
		parts := timePhrase.FindStringSubmatch(phrase)
		keyword, when := parts[1], strings.Trim(parts[2]+parts[3], punctuation)
		filter, edge := "newer", Beginning
		if strings.EqualFold(keyword, "before") {
			filter, edge = "older", End
		}

		moment, err := ParseLocalMoment(when, now, edge)
		if err != nil || moment.IsZero() {
			return phrase // perhaps a part of the subject
		}

		value, _ := moment.MarshalText()
		q.Set(filter, string(value))
		return " "
	})

	// Each remaining word goes into the filter that its form suggests.
	roles := map[string]string{"from": "sender", "to": "recipient"}
	var role string // that the previous word has announced
	var words []string
	for word := range strings.FieldsSeq(text) {
		word = strings.Trim(word, punctuation)
		_, notID := mail.ParseID(word)
		_, notIP := netip.ParseAddr(word)
		nextRole := roles[strings.ToLower(word)]
		switch {
		case word == "" || nextRole != "":
		case role != "" && IsAddress(word):
			q.Set(role, word)
		case notID == nil:
			q.Set("id", word)
		case notIP == nil:
			q.Set("client", word)
		default: // also a word after "from", because "Greetings from Rome" names no sender
			words = append(words, word)
		}
		role = nextRole
	}

	if len(words) > 0 {
		q.Set("words", strings.Join(words, " "))
	}
	return q
}

// IsAddress reports whether a word of a search is a complete address, @DOMAIN, a pattern for addresses, or a
// Message-ID. Any other word is only a part of an address or of the subject.
func IsAddress(word string) bool {
	_, domain, hasAt := strings.Cut(word, "@")
	hasFullDomain := strings.Contains(domain, ".")                               // anna@example.org, or @example.org
	isPattern := hasAt && strings.Contains(word, "*")                            // anna@*
	isMessageID := strings.HasPrefix(word, "<") || strings.Contains(domain, ">") // <1234@host>
	return hasFullDomain || isPattern || isMessageID
}

// Edge says which end of an interval a time is. When summer time ends, local times occur twice. The interval then gets
// the longer meaning, so that a resubmission misses no mail.
type Edge int

// The edges.
const (
	Beginning Edge = -1
	End       Edge = 1
)

// chooseOccurrence returns the first or the last moment that has the local time of t.
func (e Edge) chooseOccurrence(t time.Time) time.Time {
	_, offset := t.Zone()
	_, beyond := t.Add(time.Duration(e) * 3 * time.Hour).Zone() // no clock is set back by more
	other := t.Add(time.Duration(offset-beyond) * time.Second)
	if other.Format(time.DateTime) == t.Format(time.DateTime) {
		return other
	}
	return t
}

// ParseLocalMoment is like ParseMoment, but also understands days and times of day in the time zone of now. A day
// stands for its beginning, and a time without a day is one of today. A weekday is the last one before today.
func ParseLocalMoment(text string, now time.Time, edge Edge) (Moment, error) {
	days := map[string]time.Time{"today": now, "yesterday": now.AddDate(0, 0, -1)}
	for ago := 1; ago <= 7; ago++ {
		day := now.AddDate(0, 0, -ago)
		days[strings.ToLower(day.Weekday().String())] = day
	}

	// Turn the name of a day, or a time without a day, into a date.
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

// subjectWordsMax limits how many words of a subject can be found.
const subjectWordsMax = 24

// isUnspaced reports whether a character belongs to a script whose words have no spaces between them, or have
// endings attached. The index cannot have such words.
func isUnspaced(r rune) bool {
	return r > unicode.MaxLatin1 && unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Hangul, unicode.Thai)
}

// SubjectWords returns the words of a subject that the filter "subject" and the tracking index know, in lower case.
func SubjectWords(subject string) []string {
	isSeparator := func(r rune) bool { return !isPartOfWord(r) || isUnspaced(r) }
	words := strings.FieldsFunc(strings.ToLower(subject), isSeparator)
	return words[:min(len(words), subjectWordsMax)]
}

func isPartOfWord(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// UnspacedParts returns the parts of a subject that SubjectWords leaves out because of their script.
func UnspacedParts(subject string) []string {
	return strings.FieldsFunc(subject, func(r rune) bool { return !isUnspaced(r) })
}
