package mail

import (
	"regexp"
	"strconv"
	"strings"
	"time"
)

// durationPart matches the first number and unit of a duration in lowercase.
var durationPart = regexp.MustCompile(`^(\d{1,6}(?:\.\d+)?) *([a-z]+)(?:,? and |[, ]*)`)

// durationUnits lists the units in the singular. A month has no fixed length.
var durationUnits = map[string]time.Duration{
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour,
	"w": 7 * 24 * time.Hour, "wk": 7 * 24 * time.Hour, "week": 7 * 24 * time.Hour,
}

// mayMeanMonths matches a duration such as "3M", which we mustn't take for minutes.
var mayMeanMonths = regexp.MustCompile(`^[\d.]+ *M$`)

// ParseTypedDuration is like [ParseDuration], but also accepts durations as people
// write them, such as "3 days", "72H", "1.5d", "1d 12h" and "1w". The state machine
// must not use it, since its results would then differ from older releases'.
func ParseTypedDuration(text string) (time.Duration, error) {
	const maxDuration = 200 * 365 * 24 * time.Hour // far enough from overflowing
	text = strings.Join(strings.Fields(text), " ")
	d, invalid := ParseDuration(text)
	if invalid == nil || text == "" || mayMeanMonths.MatchString(text) {
		return d, invalid
	}

	var sum float64
	previous := maxDuration
	for rest := strings.ToLower(text); rest != ""; {
		part := durationPart.FindStringSubmatch(rest)
		if part == nil {
			return 0, invalid
		}
		unit := durationUnits[part[2]]
		if unit == 0 && len(part[2]) > len("ms") {
			unit = durationUnits[strings.TrimSuffix(part[2], "s")]
		}

		n, _ := strconv.ParseFloat(part[1], 64) // the pattern only matches valid numbers
		sum += n * float64(unit)
		if unit == 0 || unit >= previous || sum > float64(maxDuration) { // "1m, 5m" is a list
			return 0, invalid
		}
		rest, previous = rest[len(part[0]):], unit
	}
	return time.Duration(sum).Round(time.Millisecond), nil
}
