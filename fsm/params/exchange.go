package params

import (
	"fmt"
	"regexp"
	"strings"
)

// FromExchange lets administrators who know Microsoft Exchange Server use its names and values, such as
// SafetyNetHoldTime=2.00:00:00. It translates such a setting into ours, and returns all other settings
// unchanged. Upper and lower case do not matter. The log contains only translated settings.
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

var binarySize = regexp.MustCompile(`(?i)^(\d+) ?([KMG])B$`) // in Exchange, 1 KB is 1024 bytes

// fromExchange translates a value of Exchange, according to the type of the parameter. It does not check the value,
// and leaves that to Parameter.Set, which also understands time spans.
func (d Parameter) fromExchange(value string) string {
	switch d.Value(Params{}).(type) {
	case int64:
		if m := binarySize.FindStringSubmatch(value); m != nil {
			return m[1] + strings.ToUpper(m[2]) + "iB"
		}
	case bool:
		return strings.ToLower(strings.TrimPrefix(value, "$")) // $true becomes true
	case string: // PreferRemote becomes prefer-remote
		return strings.ToLower(wordStart.ReplaceAllString(value, "$1-$2"))
	}
	return value
}

var wordStart = regexp.MustCompile(`([a-z])([A-Z])`)
