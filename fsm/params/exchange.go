package params

import (
	"fmt"
	"regexp"
	"strings"
)

// FromExchange translates a setting written in Microsoft Exchange Server
// syntax, such as SafetyNetHoldTime=2.00:00:00, into a mailraft name and value.
// Names are case-insensitive, and settings that don't have an Exchange name are
// returned unchanged.
//
// Settings must be translated before they're proposed, since the Raft log only
// uses mailraft's names.
func FromExchange(name, value string) (string, string) {
	for _, d := range Parameters {
		if d.ExchangeName != "" && strings.EqualFold(d.ExchangeName, name) {
			return d.Name, d.fromExchange(value)
		}
	}
	return name, value
}

// AllFromExchange applies FromExchange to every setting in set. It returns an
// error if two of them refer to the same parameter.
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

var binarySize = regexp.MustCompile(`(?i)^(\d+) ?([KMG])B$`) // Exchange's KB, MB and GB are powers of 1024

// fromExchange converts a value from Exchange syntax, based on the parameter's
// type. Validation is left to Parameter.Set. Durations are passed through,
// because Set already understands Exchange's time span format, such as
// 2.00:00:00 for two days.
func (d Parameter) fromExchange(value string) string {
	switch d.Value(Params{}).(type) {
	// Only sizes have this type. 10MB becomes 10MiB.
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

// wordStart matches the boundary between two words in a CamelCase name.
var wordStart = regexp.MustCompile(`([a-z])([A-Z])`)
