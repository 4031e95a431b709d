package params

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// FromExchange translates a setting with the name of a parameter in Exchange Server,
// such as SafetyNetHoldTime=2.00:00:00. Upper and lower case do not matter. It returns
// all other settings unchanged. The log contains only translated settings.
func FromExchange(name, value string) (string, string) {
	for _, d := range Parameters {
		if d.ExchangeName != "" && strings.EqualFold(d.ExchangeName, name) {
			return d.Name, d.fromExchange(value)
		}
	}
	return name, value
}

// AllFromExchange applies FromExchange to settings. It returns an error if these set a
// parameter twice.
func AllFromExchange(set map[string]string) (map[string]string, error) {
	translated := make(map[string]string, len(set))
	for name, value := range set {
		name, value = FromExchange(name, value)
		if _, ok := translated[name]; ok {
			return nil, fmt.Errorf("%s is set twice", name)
		}
		translated[name] = value
	}
	return translated, nil
}

var (
	timeSpan   = regexp.MustCompile(`^(?:(\d{1,5})\.)?(\d{1,2}):(\d{2})(?::(\d{2}))?$`) // [d.]hh:mm[:ss]
	binarySize = regexp.MustCompile(`(?i)^(\d+) ?([KMG])B$`)                            // in Exchange, 1 KB is 1024 bytes
)

// fromExchange translates a value of Exchange. Set reports whether it is valid.
func (d Parameter) fromExchange(value string) string {
	switch d.Field(new(Params)).(type) {
	case *time.Duration:
		if m := timeSpan.FindStringSubmatch(value); m != nil {
			var n [5]time.Duration
			for i, digits := range m {
				v, _ := strconv.Atoi(digits) // an omitted part is 0
				n[i] = time.Duration(v)
			}
			return mail.FormatDuration(n[1]*Day + n[2]*time.Hour + n[3]*time.Minute + n[4]*time.Second)
		}
	case *int64:
		if m := binarySize.FindStringSubmatch(value); m != nil {
			return m[1] + strings.ToUpper(m[2]) + "iB"
		}
	case *bool:
		return strings.ToLower(strings.TrimPrefix(value, "$")) // $true
	case *string: // PreferRemote
		return strings.ToLower(wordStart.ReplaceAllString(value, "$1-$2"))
	}
	return value
}

var wordStart = regexp.MustCompile(`([a-z])([A-Z])`)
