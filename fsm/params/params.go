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

// Values for Params.ShadowMessagePreference.
const (
	PreferRemote = "prefer-remote"
	RemoteOnly   = "remote-only"
	LocalOnly    = "local-only"
)

// Values for Params.ShadowResubmitRecipients.
const (
	ResolvedRecipients = "resolved"
	OriginalRecipients = "original"
)

// Params holds the values of the cluster-wide parameters. Unlike a member's
// configuration file, they're part of the replicated state, because they affect
// how log entries are applied and every member must get the same result.
//
// See Parameters for a description of each field. Fields are bound to
// parameters by name, so the two must match.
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
	RetrySchedule                string         // comma-separated delays; see Schedule
	AlertAddress                 string         // empty disables email alerts
	AlertSender                  string         // empty keeps the null sender
	NotificationNextHop          directory.Addr // next hop for DSNs and alerts; if empty, the directory routes them
	TrackingHoldTime             time.Duration  // zero disables message tracking
	TrackingSubjects             bool
}

// Parameter describes one field of Params. Parsing, validation and the
// documentation are all driven by it, which keeps them consistent.
type Parameter struct {
	Name         string
	SinceFormat  uint64 // earliest Raft log format that can set it (see fsm.Format); use the latest for a new parameter
	Default      string
	Unit         string // suffix for an integer value, such as "/s"; optional in input
	ExchangeName string // Exchange Server's name for it, if Exchange has such a parameter
	// Exchange is the value, in Set's syntax, that matches Exchange Server's
	// default behavior. It's empty if nothing is comparable.
	Exchange   string
	Doc        string              // description for the CLI and docs/reference/parameters.md
	field      reflect.StructField // corresponding field of Params
	constraint constraint
}

// constraint parses and validates a parameter's values.
type constraint struct {
	text    string                         // description of the valid values
	choices []string                       // every valid value, for a boolean or enumeration
	parse   func(text string) (any, error) // on success, returns a value of the field's type
}

// Allowed returns a description of the valid values, such as "1s to 90d".
func (d Parameter) Allowed() string { return d.constraint.text }

// Choices returns the valid values of a boolean or enumerated parameter, or nil
// for any other parameter.
func (d Parameter) Choices() []string { return d.constraint.choices }

// Day is a duration of 24 hours.
const Day = 24 * time.Hour

// Parameters lists all parameters in display order. To add one, see "Add a
// parameter" in docs/development/extending.md.
//
// The replicated state only stores values that have been set. Changing a
// default therefore affects existing clusters, and makes members disagree
// during an upgrade.
var Parameters = bindFields([]Parameter{
	{
		Name:         "safety-net-hold-time",
		SinceFormat:  1,
		Default:      "2d",
		ExchangeName: "SafetyNetHoldTime",
		Exchange:     "2d",
		Doc:          "how long delivered mail is retained for resubmission",
		constraint:   durationBetween(time.Second, 90*Day),
	},
	{
		Name:         "message-expiration-timeout",
		SinceFormat:  1,
		Default:      "2d",
		ExchangeName: "MessageExpirationTimeout",
		Exchange:     "2d",
		Doc:          "how long to retry delivery before bouncing a message",
		constraint:   durationBetween(time.Second, 90*Day),
	},
	{
		Name:         "shadow-redundancy-enabled",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "ShadowRedundancyEnabled",
		Exchange:     "true",
		Doc:          "whether to replicate a message to other members before accepting it",
		constraint:   trueOrFalse,
	},
	{
		Name:         "shadow-message-preference",
		SinceFormat:  1,
		Default:      "prefer-remote",
		ExchangeName: "ShadowMessagePreferenceSetting",
		Exchange:     "prefer-remote",
		Doc:          "whether the shadow server should be at the primary server's site or a remote one",
		constraint:   oneOf(PreferRemote, RemoteOnly, LocalOnly),
	},
	{
		Name:         "reject-message-on-shadow-failure",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "RejectMessageOnShadowFailure",
		Exchange:     "false",
		Doc:          "whether to defer a message with a 451 reply if too few members can store it",
		constraint:   trueOrFalse,
	},
	{
		Name:         "shadow-heartbeat-frequency",
		SinceFormat:  1,
		Default:      "10s",
		ExchangeName: "ShadowHeartbeatFrequency",
		Exchange:     "2m",
		Doc:          "how often shadow servers check whether messages have been delivered; they check at least four times per hold time",
		constraint:   durationBetween(time.Second, Day),
	},
	{
		Name:         "shadow-resubmit-time-span",
		SinceFormat:  1,
		Default:      "30s",
		ExchangeName: "ShadowResubmitTimeSpan",
		Exchange:     "3h",
		Doc:          "how long a member must be unreachable before others take over its messages",
		constraint:   durationBetween(3*time.Second, 7*Day),
	},
	{
		Name:        "unresponsive-primary-timeout",
		SinceFormat: 1,
		Default:     "2m",
		Exchange:    "12h",
		Doc:         "how long a resubmit request waits for an unavailable member before falling back to the shadow servers",
		constraint:  durationBetween(time.Second, 7*Day),
	},
	{
		Name:        "shadow-resubmit-recipients",
		SinceFormat: 1,
		Default:     "resolved",
		Exchange:    "original",
		Doc:         "whether shadow servers resubmit messages to the mailboxes they were delivered to or to the original addresses",
		constraint:  oneOf(ResolvedRecipients, OriginalRecipients),
	},
	{
		Name:         "delay-notification-timeout",
		SinceFormat:  1,
		Default:      "4h",
		ExchangeName: "DelayNotificationTimeout",
		Exchange:     "4h",
		Doc:          "how long a message can be queued before the sender gets a delay warning",
		constraint:   durationBetween(time.Minute, 30*Day),
	},
	{
		Name:        "commit-timeout",
		SinceFormat: 1,
		Default:     "30s",
		Doc:         "how long to wait for a quorum before replying with 421, extended by 1s per MiB of message size",
		constraint:  durationBetween(time.Second, 5*time.Minute),
	},
	{
		Name:        "min-voters",
		SinceFormat: 1,
		Default:     "3",
		Doc:         "number of voters required before a new cluster accepts mail",
		constraint:  intBetween(1, 17),
	},
	{
		Name:        "failover-after",
		SinceFormat: 1,
		Default:     "30s",
		Doc:         "how long the active copy of a database must be unreachable before another one is activated",
		constraint:  durationBetween(time.Second, Day),
	},
	{
		Name:        "host-failover-after",
		SinceFormat: 1,
		Default:     "6s",
		Doc:         "how long the active copy's entire host must be unresponsive before an in-sync copy is activated",
		constraint:  durationBetween(2*time.Second, Day),
	},
	{
		Name:        "replication-slack",
		SinceFormat: 1,
		Default:     "1h",
		Doc:         "safety margin for mail that may not have been replicated to a copy before its activation",
		constraint:  durationBetween(0, 14*Day),
	},
	{
		Name:         "message-size-max",
		SinceFormat:  1,
		Default:      "150MiB",
		ExchangeName: "MaxReceiveSize",
		Exchange:     "10MiB",
		Doc:          "maximum size of an incoming message",
		constraint:   sizeBetween(1<<10, 2<<30),
	},
	{
		Name:        "resubmit-rate",
		SinceFormat: 1,
		Default:     "2000/s",
		Unit:        "/s",
		Doc:         "maximum number of messages resubmitted per second, across all requests",
		constraint:  intBetween(1, 1_000_000),
	},
	{
		Name:        "request-retention",
		SinceFormat: 1,
		Default:     "30d",
		Doc:         "how long finished resubmit requests remain listed",
		// Mail that a failover didn't restore is kept only while its request exists.
		constraint: durationBetween(30*Day, 365*Day),
	},
	{
		Name:        "retry-schedule",
		SinceFormat: 1,
		Default:     "5s,15s,1m,5m,15m",
		Exchange:    "1m,1m,1m,1m,5m,5m,5m,5m,5m,5m,10m",
		Doc:         "delays between delivery attempts; the last delay repeats",
		constraint:  constraint{text: fmt.Sprintf("up to %d delays of 1s to 1d each", maxRetryDelays), parse: validSchedule},
	},
	{
		Name:        "alert-address",
		SinceFormat: 1,
		Doc:         "address to alert when the cluster becomes degraded or critical, and when it recovers",
		constraint:  constraint{text: "an email address, or empty", parse: validAddress},
	},
	{
		Name:        "alert-sender",
		SinceFormat: 1,
		Doc:         "sender of alerts, bounces and other DSNs, for smart hosts that reject the null sender",
		constraint:  constraint{text: "an email address, or empty", parse: validAddress},
	},
	{
		Name:        "notification-next-hop",
		SinceFormat: 1,
		Doc:         "next hop for all bounces, other DSNs and alerts, regardless of recipient",
		constraint:  constraint{text: "a next hop such as smtp://127.0.0.1:25, or empty", parse: validNextHop},
	},
	{
		Name:         "tracking-hold-time",
		SinceFormat:  1,
		Default:      "30d",
		ExchangeName: "MessageTrackingLogMaxAge",
		Exchange:     "30d",
		Doc:          "how long each member retains message tracking records; 0 disables tracking and deletes existing records",
		constraint:   durationBetween(0, 3650*Day),
	},
	{
		Name:         "tracking-subjects",
		SinceFormat:  1,
		Default:      "true",
		ExchangeName: "MessageTrackingLogSubjectLoggingEnabled",
		Exchange:     "true",
		Doc:          "whether tracking records include message subjects",
		constraint:   trueOrFalse,
	},
})

// Lookup returns the parameter with the given name, and whether it exists. It
// doesn't recognize Exchange names; see FromExchange.
func Lookup(name string) (Parameter, bool) {
	i := slices.IndexFunc(Parameters, func(p Parameter) bool { return p.Name == name })
	if i < 0 {
		return Parameter{}, false
	}
	return Parameters[i], true
}

// bindFields binds each parameter in list to the Params field with the same
// name, ignoring case and hyphens. For example, min-voters is bound to
// MinVoters.
func bindFields(list []Parameter) []Parameter {
	for i, d := range list {
		name := strings.ReplaceAll(d.Name, "-", "")
		list[i].field, _ = reflect.TypeFor[Params]().FieldByNameFunc(func(field string) bool { return strings.EqualFold(field, name) })
	}
	return list
}

// Value returns the parameter's value in p.
func (d Parameter) Value(p Params) any {
	return reflect.ValueOf(p).FieldByIndex(d.field.Index).Interface()
}

// Text formats the parameter's value in p, using the syntax that Set accepts.
// An int64 is always a size in bytes.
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

// Set parses and validates text, and stores the value in p. On failure, it
// leaves p unchanged and returns an error that names the parameter.
func (d Parameter) Set(p *Params, text string) error {
	v, err := d.constraint.parse(strings.TrimSuffix(text, d.Unit))
	if err != nil {
		return fmt.Errorf("%s: %w", d.Name, err)
	}
	reflect.ValueOf(p).Elem().FieldByIndex(d.field.Index).Set(reflect.ValueOf(v))
	return nil
}

// Normalize rewrites a value as people type it, such as "3 days", in the syntax that
// Set accepts. It leaves an invalid value for Set to reject. Values must be normalized
// before they're proposed, since the state machine only calls Set.
func (d Parameter) Normalize(text string) string {
	_, isDuration := d.Value(Params{}).(time.Duration)
	parts := []string{strings.TrimSpace(text)}
	switch {
	case d.Set(new(Params), parts[0]) == nil:
		return parts[0]
	case d.field.Name == "RetrySchedule":
		parts = strings.Split(parts[0], ",")
	case !isDuration:
		return parts[0]
	}

	for i, part := range parts {
		if duration, err := mail.ParseTypedDuration(part); err == nil {
			parts[i] = mail.FormatDuration(duration)
		}
	}
	return strings.Join(parts, ",")
}

// Defaults holds every parameter's default value. It must not be modified.
var Defaults = func() Params {
	var p Params
	for _, d := range Parameters {
		if err := d.Set(&p, d.Default); err != nil {
			panic(err)
		}
	}
	return p
}()

// excludedFromPreset is the parameter that ExchangePreset omits. Exchange's
// default would let us accept mail before enough members have stored it.
const excludedFromPreset = "reject-message-on-shadow-failure"

// ExchangePreset returns Exchange Server's defaults for the parameters that
// have one, keyed by mailraft parameter name. It omits
// reject-message-on-shadow-failure, where Exchange's default is unsafe.
//
// It also omits parameters that are too new for the cluster to set, as during a
// rolling upgrade. usesFormat reports whether the cluster has adopted the given
// log format.
func ExchangePreset(usesFormat func(format uint64) bool) map[string]string {
	set := map[string]string{}
	for _, d := range Parameters {
		if d.Exchange != "" && usesFormat(d.SinceFormat) && d.Name != excludedFromPreset {
			set[d.Name] = d.Exchange
		}
	}
	return set
}

// Schedule returns the delays in retry-schedule. The first applies after the
// first delivery attempt, the second after the second, and so on. The last
// delay applies to all remaining attempts.
func (p *Params) Schedule() []time.Duration {
	delays, _ := parseSchedule(p.RetrySchedule) // already validated by Set
	return delays
}

// RequiresShadow reports whether a message must be stored on other members
// before it can be accepted.
func (p *Params) RequiresShadow() bool {
	return p.ShadowRedundancyEnabled && p.RejectMessageOnShadowFailure
}

const maxRetryDelays = 50

func parseSchedule(text string) (delays []time.Duration, err error) {
	for word := range strings.SplitSeq(text, ",") {
		d, err := durationBetween(time.Second, Day).parse(word)
		if err != nil {
			return nil, err
		}
		delays = append(delays, d.(time.Duration))
	}
	if len(delays) > maxRetryDelays {
		return nil, fmt.Errorf("too many delays: %d (maximum %d)", len(delays), maxRetryDelays)
	}
	return delays, nil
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
	addr := directory.Addr(text)
	if addr == "" {
		return addr, nil
	}
	// Validate the next hop by building a default route that uses it.
	route, _ := directory.SingleHop(addr).Domain(directory.DefaultRoute)
	return addr, route.Validate()
}

var trueOrFalse = constraint{text: "true or false", choices: []string{"true", "false"}, parse: func(text string) (any, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return nil, fmt.Errorf("invalid value %q: expected true or false", text)
	}
	return b, nil
}}

func durationBetween(low, high time.Duration) constraint {
	return newRange(low, high, mail.ParseDuration, mail.FormatDuration)
}

func intBetween(low, high int) constraint {
	parse := func(text string) (int, error) {
		n, err := strconv.Atoi(text)
		if err != nil {
			return 0, fmt.Errorf("%q is not an integer", text)
		}
		return n, nil
	}
	return newRange(low, high, parse, strconv.Itoa)
}

func sizeBetween(low, high int64) constraint {
	return newRange(low, high, mail.ParseSize, mail.FormatSize)
}

// newRange returns a constraint that accepts values from low to high, inclusive.
func newRange[T cmp.Ordered](low, high T, parse func(string) (T, error), format func(T) string) constraint {
	return constraint{text: format(low) + " to " + format(high), parse: func(text string) (any, error) {
		n, err := parse(text)
		if err == nil && (n < low || n > high) {
			err = fmt.Errorf("%s is not between %s and %s", format(n), format(low), format(high))
		}
		return n, err
	}}
}

func oneOf(words ...string) constraint {
	list := strings.Join(words, ", ")
	return constraint{text: list, choices: words, parse: func(text string) (any, error) {
		if !slices.Contains(words, text) {
			return nil, fmt.Errorf("%q is not one of %s", text, list)
		}
		return text, nil
	}}
}
