package limit

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/mail"
)

// Rate is a configured rate limit, such as 600 messages per minute. It allows
// Count events per period Per, with bursts of up to Count. The zero value means
// unlimited.
type Rate struct {
	Count int
	Per   time.Duration
}

// ParseRate parses a rate such as "600/1m" or "10/s". It returns the zero Rate
// for "none".
func ParseRate(text string) (Rate, error) {
	if text == "none" {
		return Rate{}, nil
	}
	count, per, ok := strings.Cut(text, "/")
	n, err := strconv.Atoi(count)
	if !ok || err != nil || n < 1 || per == "" {
		return Rate{}, fmt.Errorf("invalid rate %q: expected a rate such as 600/1m, or none", text)
	}
	if per[0] < '0' || per[0] > '9' {
		per = "1" + per
	}
	d, err := mail.ParseDuration(per)
	if err != nil || d <= 0 {
		return Rate{}, fmt.Errorf("invalid rate %q: %q is not a duration such as 1m", text, per)
	}
	return Rate{Count: n, Per: d}, nil
}

// ValidateRate checks the optional rate of an application or next hop.
func ValidateRate(text string) error {
	if rate, _ := ParseRate(text); text != "" && rate.IsZero() {
		return fmt.Errorf("rate: %q is not a rate such as 30/1m; leave it empty for no limit", text)
	}
	return nil
}

// String formats r in the syntax accepted by [ParseRate].
func (r Rate) String() string {
	if r.IsZero() {
		return "none"
	}
	return fmt.Sprintf("%d/%s", r.Count, mail.FormatDuration(r.Per))
}

// IsZero reports whether r is unlimited.
func (r Rate) IsZero() bool { return r == Rate{} }
