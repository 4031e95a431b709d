package params

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// The values of Params.ShadowMessagePreference.
const (
	PreferRemote = "prefer-remote"
	RemoteOnly   = "remote-only"
	LocalOnly    = "local-only"
)

// The values of Params.ShadowResubmitRecipients.
const (
	ResolvedRecipients = "resolved"
	OriginalRecipients = "original"
)

// Params are the parameters of the boundary. Unlike the configuration file of a member, they are part of the replicated
// state, because the result of a log entry depends on them and must be the same everywhere. Parameters describes each.
type Params struct {
	SafetyNetHoldTime            time.Duration
	MessageExpirationTimeout     time.Duration
	ShadowRedundancyEnabled      bool
	ShadowMessagePreference      string
	RejectMessageOnShadowFailure bool
	ShadowHeartbeatFrequency     time.Duration
	ShadowResubmitTimeSpan       time.Duration
	UnresponsivePrimaryTimeout   time.Duration
	ShadowResubmitRecipients     string
	DelayNotificationTimeout     time.Duration
	CommitTimeout                time.Duration
	MinVoters                    int
	FailoverAfter                time.Duration
	HostFailoverAfter            time.Duration
	ReplicationSlack             time.Duration
	MessageSizeMax               int64
	ResubmitRate                 int
	RequestRetention             time.Duration
	RetrySchedule                string        // see Schedule
	AlertAddress                 string        // empty means that no alerts are mailed
	NoticeNextHop                string        // empty means that the directory routes notices
	TrackingHoldTime             time.Duration // zero means that nothing is recorded
	TrackingSubjects             bool
}

// Parameter describes one field of Params. Parsing, checking and the documentation all use this
// description, so they cannot disagree.
type Parameter struct {
	Name         string
	SinceFormat  uint64 // first format of log entries in which it can be set, see fsm.Format; required
	Default      string
	Unit         string              // follows a whole number, such as "/s"; optional in input
	ExchangeName string              // parameter of Exchange Server with this meaning; empty if there is none
	Exchange     string              // value in a new installation of Exchange Server; empty if it has nothing similar
	Doc          string              // shown by the command line and in docs/reference/parameters.md
	field        reflect.StructField // of Params
	limit        limit
}

// limit restricts the values of a parameter.
type limit struct {
	text    string                         // for the documentation
	choices []string                       // all valid values, if they are few
	parse   func(text string) (any, error) // it returns a valid value, which has the type of the field
}

// Allowed describes the valid values, such as "1s to 90d".
func (d Parameter) Allowed() string { return d.limit.text }

// Choices returns all valid values, or nil if the parameter is not a choice between words.
func (d Parameter) Choices() []string { return d.limit.choices }

// Day is the unit of long durations.
const Day = 24 * time.Hour

// Parameters lists all parameters in the order in which they are shown.
var Parameters = bindFields([]Parameter{
	{
		Name:         "safety-net-hold-time",
		SinceFormat:  1,
		Default:      "2d",
		ExchangeName: "SafetyNetHoldTime",
		Exchange:     "2d",
		Doc:          "how long delivered mail is retained for resubmission",
		limit:        between(time.Second, 90*Day),
	},
	{
		Name:         "message-expiration-timeout",
		SinceFormat:  1,
		Default:      "2d",
		ExchangeName: "MessageExpirationTimeout",
		Exchange:     "2d",
		Doc:          "how long to retry delivery before bouncing a message",
		limit:        between(time.Second, 90*Day),
	},
	{
		Name:         "shadow-redundancy-enabled",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "ShadowRedundancyEnabled",
		Exchange:     "true",
		Doc:          "whether to replicate a message to other members before accepting it",
		limit:        trueOrFalse,
	},
	{
		Name:         "shadow-message-preference",
		SinceFormat:  1,
		Default:      "prefer-remote",
		ExchangeName: "ShadowMessagePreferenceSetting",
		Exchange:     "prefer-remote",
		Doc:          "whether the shadow server should be at the primary server's site or a remote one",
		limit:        oneOf(PreferRemote, RemoteOnly, LocalOnly),
	},
	{
		Name:         "reject-message-on-shadow-failure",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "RejectMessageOnShadowFailure",
		Exchange:     "false",
		Doc:          "whether to defer a message with a 451 reply if too few members can store it",
		limit:        trueOrFalse,
	},
	{
		Name:         "shadow-heartbeat-frequency",
		SinceFormat:  1,
		Default:      "10s",
		ExchangeName: "ShadowHeartbeatFrequency",
		Exchange:     "2m",
		Doc:          "how often shadow servers check whether messages have been delivered",
		limit:        between(time.Second, Day),
	},
	{
		Name:         "shadow-resubmit-time-span",
		SinceFormat:  1,
		Default:      "30s",
		ExchangeName: "ShadowResubmitTimeSpan",
		Exchange:     "3h",
		Doc:          "how long a member must be unreachable before others take over its messages",
		limit:        between(3*time.Second, 7*Day),
	},
	{
		Name:        "unresponsive-primary-timeout",
		SinceFormat: 1,
		Default:     "2m",
		Exchange:    "12h",
		Doc:         "how long a resubmit request waits for an unavailable member before falling back to the shadow servers",
		limit:       between(time.Second, 7*Day),
	},
	{
		Name:        "shadow-resubmit-recipients",
		SinceFormat: 1,
		Default:     "resolved",
		Exchange:    "original",
		Doc:         "whether shadow servers resubmit messages to the mailboxes they were delivered to or to the original addresses",
		limit:       oneOf(ResolvedRecipients, OriginalRecipients),
	},
	{
		Name:         "delay-notification-timeout",
		SinceFormat:  1,
		Default:      "4h",
		ExchangeName: "DelayNotificationTimeout",
		Exchange:     "4h",
		Doc:          "how long a message can be queued before the sender gets a delay warning",
		limit:        between(time.Minute, 30*Day),
	},
	{
		Name:        "commit-timeout",
		SinceFormat: 1,
		Default:     "30s",
		Doc:         "how long to wait for a quorum before replying with 421, extended by 1s per MiB of message size",
		limit:       between(time.Second, 5*time.Minute),
	},
	{
		Name:        "min-voters",
		SinceFormat: 1,
		Default:     "3",
		Doc:         "number of voters required before a new cluster accepts mail",
		limit:       intBetween(1, 17),
	},
	{
		Name:        "failover-after",
		SinceFormat: 1,
		Default:     "30s",
		Doc:         "how long the active copy of a database must be unreachable before another one is activated",
		limit:       between(time.Second, Day),
	},
	{
		Name:        "host-failover-after",
		SinceFormat: 1,
		Default:     "6s",
		Doc:         "how long the active copy's entire host must be unresponsive before an in-sync copy is activated",
		limit:       between(2*time.Second, Day),
	},
	{
		Name:        "replication-slack",
		SinceFormat: 1,
		Default:     "1h",
		Doc:         "safety margin for mail that may not have been replicated to a copy before its activation",
		limit:       between(0, 14*Day),
	},
	{
		Name:         "message-size-max",
		SinceFormat:  1,
		Default:      "150MiB",
		ExchangeName: "MaxReceiveSize",
		Exchange:     "10MiB",
		Doc:          "maximum size of an incoming message",
		limit:        sizeBetween(1<<10, 2<<30),
	},
	{
		Name:        "resubmit-rate",
		SinceFormat: 1,
		Default:     "2000/s",
		Unit:        "/s",
		Doc:         "maximum number of messages resubmitted per second, across all requests",
		limit:       intBetween(1, 1_000_000),
	},
	{
		Name:        "request-retention",
		SinceFormat: 1,
		Default:     "30d",
		Doc:         "how long finished resubmit requests remain listed",
		limit:       between(time.Hour, 365*Day),
	},
	{
		Name:        "retry-schedule",
		SinceFormat: 1,
		Default:     "5s,15s,1m,5m,15m",
		Exchange:    "1m,1m,1m,1m,5m,5m,5m,5m,5m,5m,10m",
		Doc:         "delays between delivery attempts; the last delay repeats",
		limit:       limit{text: fmt.Sprintf("up to %d delays of 1s to 1d each", scheduleMax), parse: validSchedule},
	},
	{
		Name:        "alert-address",
		SinceFormat: 1,
		Doc:         "address to alert when the cluster becomes degraded or critical, and when it recovers",
		limit:       limit{text: "an email address, or empty", parse: validAddress},
	},
	{
		Name:        "notice-next-hop",
		SinceFormat: 1,
		Doc:         "next hop for all bounces, other DSNs and alerts, regardless of recipient",
		limit:       limit{text: "a next hop such as smtp://127.0.0.1:25, or empty", parse: validNextHop},
	},
	{
		Name:         "tracking-hold-time",
		SinceFormat:  1,
		Default:      "30d",
		ExchangeName: "MessageTrackingLogMaxAge",
		Exchange:     "30d",
		Doc:          "how long each member retains message tracking records; 0 disables tracking and deletes existing records",
		limit:        between(0, 3650*Day),
	},
	{
		Name:         "tracking-subjects",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "MessageTrackingLogSubjectLoggingEnabled",
		Exchange:     "true",
		Doc:          "whether tracking records include message subjects",
		limit:        trueOrFalse,
	},
})

// FindParameter returns the parameter with a name, or false if there is none.
func FindParameter(name string) (Parameter, bool) {
	i := slices.IndexFunc(Parameters, func(p Parameter) bool { return p.Name == name })
	if i < 0 {
		return Parameter{}, false
	}
	return Parameters[i], true
}

// bindFields finds for each parameter the field of Params that has its name: MinVoters for min-voters.
func bindFields(list []Parameter) []Parameter {
	for i, d := range list {
		name := strings.ReplaceAll(d.Name, "-", "")
		list[i].field, _ = reflect.TypeFor[Params]().FieldByNameFunc(func(field string) bool { return strings.EqualFold(field, name) })
	}
	return list
}

// Value returns the value of the parameter in p.
func (d Parameter) Value(p Params) any {
	return reflect.ValueOf(p).FieldByIndex(d.field.Index).Interface()
}

// Text returns the value of the parameter in p, in the form that Set accepts.
func (d Parameter) Text(p Params) string {
	switch v := d.Value(p).(type) {
	case time.Duration:
		return mail.FormatDuration(v)
	case int64:
		return mail.FormatSize(v)
	default:
		return fmt.Sprint(v) + d.Unit
	}
}

// Set parses and checks text, and sets the parameter in p. The error names the
// parameter. p is unchanged if there is an error.
func (d Parameter) Set(p *Params, text string) error {
	v, err := d.limit.parse(strings.TrimSuffix(text, d.Unit))
	if err != nil {
		return fmt.Errorf("%s: %w", d.Name, err)
	}
	reflect.ValueOf(p).Elem().FieldByIndex(d.field.Index).Set(reflect.ValueOf(v))
	return nil
}

// Standard has the default of every parameter. It must not be changed.
var Standard = func() Params {
	var p Params
	for _, d := range Parameters {
		if err := d.Set(&p, d.Default); err != nil {
			panic(err)
		}
	}
	return p
}()

// notInPreset is the parameter that ExchangePreset leaves unchanged. With the value of
// Exchange, mail could be accepted before enough members have stored it.
const notInPreset = "reject-message-on-shadow-failure"

// ExchangePreset returns the values of Exchange Server for the parameters that it has,
// except notInPreset. uses reports whether the boundary uses a format of log entries.
func ExchangePreset(uses func(format uint64) bool) map[string]string {
	set := map[string]string{}
	for _, d := range Parameters {
		if d.Exchange != "" && uses(d.SinceFormat) && d.Name != notInPreset {
			set[d.Name] = d.Exchange
		}
	}
	return set
}

// Schedule returns the values of retry-schedule: how long to wait after the first
// attempt, after the second, and so on. The last one is repeated.
func (p *Params) Schedule() []time.Duration {
	waits, _ := parseSchedule(p.RetrySchedule) // it was checked when it was set
	return waits
}

// RequiresShadow reports whether a message is refused unless other members have stored it, too.
func (p *Params) RequiresShadow() bool {
	return p.ShadowRedundancyEnabled && p.RejectMessageOnShadowFailure
}

// scheduleMax limits how many waits a schedule has.
const scheduleMax = 50

func parseSchedule(text string) (waits []time.Duration, err error) {
	for word := range strings.SplitSeq(text, ",") {
		d, err := between(time.Second, Day).parse(word)
		if err != nil {
			return nil, err
		}
		waits = append(waits, d.(time.Duration))
	}
	if len(waits) > scheduleMax {
		return nil, fmt.Errorf("too many delays: %d (maximum %d)", len(waits), scheduleMax)
	}
	return waits, nil
}

func validSchedule(text string) (any, error) {
	_, err := parseSchedule(text)
	return text, err
}

func validAddress(text string) (any, error) {
	if text == "" {
		return text, nil
	}
	a, err := mail.ParseAddress(text)
	if err == nil && a.Domain == "" {
		err = mail.ErrAddress
	}
	return text, err
}

func validNextHop(text string) (any, error) {
	if text == "" {
		return text, nil
	}
	route, _ := directory.SingleHop(text).Domain(directory.DefaultRoute)
	return text, route.Validate()
}

var trueOrFalse = limit{text: "true or false", choices: []string{"true", "false"}, parse: func(text string) (any, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return nil, fmt.Errorf("invalid value %q: expected true or false", text)
	}
	return b, nil
}}

func between(low, high time.Duration) limit {
	return newRange(low, high, mail.ParseDuration, mail.FormatDuration)
}

func intBetween(low, high int) limit {
	parse := func(text string) (int, error) {
		n, err := strconv.Atoi(text)
		if err != nil {
			return 0, fmt.Errorf("%q is not an integer", text)
		}
		return n, nil
	}
	return newRange(low, high, parse, strconv.Itoa)
}

func sizeBetween(low, high int64) limit {
	return newRange(low, high, mail.ParseSize, mail.FormatSize)
}

func newRange[T cmp.Ordered](low, high T, parse func(string) (T, error), format func(T) string) limit {
	return limit{text: format(low) + " to " + format(high), parse: func(text string) (any, error) {
		n, err := parse(text)
		if err == nil && (n < low || n > high) {
			err = fmt.Errorf("%s is not between %s and %s", format(n), format(low), format(high))
		}
		return n, err
	}}
}

func oneOf(words ...string) limit {
	list := strings.Join(words, ", ")
	return limit{text: list, choices: words, parse: func(text string) (any, error) {
		if !slices.Contains(words, text) {
			return nil, fmt.Errorf("%q is not one of %s", text, list)
		}
		return text, nil
	}}
}
