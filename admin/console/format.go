package console

import (
	"cmp"
	"fmt"
	"html/template"
	"math"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// This file has the helpers that format times, numbers and symbols consistently
// across all pages.

// clock formats times in the console host's time zone. It measures ages against
// the cluster's time, since the browser's clock may be wrong.
type clock struct {
	Now  mail.Time // cluster time
	zone *time.Location
}

func newClock(now mail.Time) clock { return clock{Now: now, zone: time.Local} }

// timeText is a formatted time or age. Full is the complete timestamp, shown as
// a tooltip.
type timeText struct {
	At         mail.Time
	Text, Full string
}

// describe returns a timeText that displays t as text, or nil if t is zero.
func (c clock) describe(t mail.Time, text string) *timeText {
	if t == 0 {
		return nil
	}
	return &timeText{At: t, Text: text, Full: c.format(t, "2 Jan 2006, 15:04:05")}
}

// Age formats the time elapsed since t. It returns nil if t is zero.
func (c clock) Age(t mail.Time) *timeText { return c.describe(t, formatSpan(c.Now.Sub(t))) }

// At formats t as a time of day, or as a date and time if it isn't today. It
// returns nil if t is zero.
func (c clock) At(t mail.Time) *timeText { return c.timeOfDay(t, "15:04:05") }

// Minute is like At but omits the seconds.
func (c clock) Minute(t mail.Time) *timeText { return c.timeOfDay(t, "15:04") }

func (c clock) timeOfDay(t mail.Time, layout string) *timeText {
	if c.format(t, time.DateOnly) != c.format(c.Now, time.DateOnly) {
		layout = "2 Jan, 15:04"
	}
	return c.describe(t, c.format(t, layout))
}

func (c clock) format(t mail.Time, layout string) string { return t.Std().In(c.zone).Format(layout) }

// formatSpan formats a duration using at most two units, such as "1 min 12 s".
func formatSpan(d time.Duration) string {
	if d < time.Second {
		return "less than 1 s"
	}

	d = d.Round(time.Second)
	seconds, minutes, hours := int(d.Seconds())%60, int(d.Minutes())%60, int(d.Hours())
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%d s", seconds)
	case d < 10*time.Minute && seconds > 0:
		return fmt.Sprintf("%d min %d s", minutes, seconds)
	case d < time.Hour:
		return fmt.Sprintf("%d min", minutes)
	case hours < 24 && minutes > 0:
		return fmt.Sprintf("%d h %d min", hours, minutes)
	case hours < 24:
		return fmt.Sprintf("%d h", hours)
	}
	return english.Plural(hours/24, "day", "")
}

// formatAbout formats an estimated duration, such as "about 12 s".
func formatAbout(d mail.Duration) string {
	if d.Std() < time.Second {
		return formatSpan(d.Std())
	}
	return "about " + formatSpan(d.Std())
}

func formatCount(n int) string { return humanize.Comma(int64(n)) }

// formatShort formats n, abbreviating large numbers, as in "1.5 M".
func formatShort(n int) string {
	switch {
	case n >= 1_000_000:
		return fmt.Sprintf("%.1f M", float64(n)/1e6)
	case n >= 100_000:
		return fmt.Sprintf("%d k", n/1000)
	}
	return formatCount(n)
}

// formatRate formats a rate without its unit. Rates below 10 get up to one
// decimal place.
func formatRate(rate float64) string {
	if rate >= 10 {
		return formatCount(int(rate + 0.5))
	}
	return humanize.FtoaWithDigits(math.Round(10*rate)/10, 1)
}

// formatFlow formats a member's or destination's rate for the flow diagram,
// such as "42/s". The rate is measured over ten seconds, so a low one is shown
// as the number of messages in that window: 0.3 per second becomes "3 just
// now".
func formatFlow(perSecond float64) string {
	switch {
	case perSecond >= api.BusyRate:
		return formatRate(perSecond) + "/s"
	case perSecond > 0:
		return formatRate(10*perSecond) + " just now"
	}
	return "idle"
}

// countOf formats n with a pluralized noun, as in "1 message" or "1,234 messages".
func countOf(n int, noun string) string {
	return formatCount(n) + " " + english.PluralWord(n, noun, "")
}

// percent formats a fraction as a percentage for an SVG attribute, clamping it
// to between 0% and 100%.
func percent(share float64) string {
	text := fmt.Sprintf("%.2f", 100*min(max(share, 0), 1))
	return strings.TrimRight(strings.TrimRight(text, "0"), ".") + "%"
}

const smtpPort = "25" // omitted from names, since almost every next hop uses it

// describeDestination returns the display name of a queue's destination and a
// description of its kind, such as "DB1" and "mailbox database".
func describeDestination(queue mail.QueueKey) (name, kind string) {
	name = queue.Name()
	switch queue.Kind() {
	case mail.QueueDatabase:
		return name, "mailbox database"
	case mail.QueueResubmit:
		return name + ", resubmitted", "resubmissions"
	case mail.QueueApplication:
		return name, "application"
	case mail.QueueRelay:
		hop := directory.HopOf(queue)
		if hop == directory.AnyMX {
			return "Other domains", "via MX lookup"
		}
		if hop.IsWebhook() {
			return hop.Target(), "webhook"
		}
		name = strings.TrimPrefix(hop.String(), hop.Scheme()+"://")
		return strings.TrimSuffix(name, ":"+smtpPort), "next hop"
	}
	return string(queue), ""
}

// templateFuncs returns the functions available to all templates.
func (c *Console) templateFuncs() template.FuncMap {
	return template.FuncMap{
		"base":     func() string { return c.access.pathPrefix },
		"helpdesk": c.members.isHelpdesk,
		"mark":     drawMark,
		"icon":     drawIcon,
		"count":    formatCount,
		"short":    formatShort,
		"countOf":  countOf,
		"rate":     formatRate,
		"bytes":    api.FormatBytes,
		"percent":  percent,
		"about":    formatAbout,
		"words":    strings.Fields,

		"local": func(sentence string) string { // for our own sentences, in which members write times in UTC
			return mail.LocalizeTimes(sentence, time.Local)
		},
		"commandLine": func(label, host, command string, args ...string) api.Action {
			return api.Action{Label: label, Host: host, Command: phrase.ShellCommand(command, args...)}
		},
		"aliasCommand": func(a api.RequestAlias) api.Action {
			return api.Action{Label: "To send skipped mail to its owner", Command: api.AliasResubmitCommand(a)}
		},
		"address": func(a string) template.HTML { // shows the null sender as <>, and allows a line break before the @
			return template.HTML(strings.ReplaceAll(template.HTMLEscapeString(cmp.Or(a, "<>")), "@", "<wbr>@"))
		},
	}
}

// A mark is the symbol shown next to a state. Each kind has a distinct shape,
// so it can be recognized without color. The status values api.ValueOK and so
// on can be used directly as marks.
const (
	markOK    = api.ValueOK
	markWarn  = api.ValueWarn
	markNo    = api.ValueNo
	markNone  = api.ValueNone // unknown, or hasn't happened yet
	markAgain = "again"       // mail is being resubmitted
	markDot   = "dot"         // neutral; also the fallback for unknown kinds
)

// marks maps each kind of mark to its SVG shape.
var marks = map[string]string{
	markOK: `<circle cx="10" cy="10" r="9"/><path class="cut" d="m6 10.3 2.7 2.7L14 7.4"/>`,
	markWarn: `<path d="M8.5 2.2a1.75 1.75 0 0 1 3 0l7 12.4a1.75 1.75 0 0 1-1.5 2.6H3a1.75 1.75 0 0 1-1.5-2.6z"/>` +
		`<path class="cut" d="M10 7v4.2M10 14v.1"/>`,
	markNo:    `<path d="M6.6 1.2h6.8l5.4 5.4v6.8l-5.4 5.4H6.6l-5.4-5.4V6.6z"/><path class="cut" d="m7 7 6 6m0-6-6 6"/>`,
	markNone:  `<circle class="ring" cx="10" cy="10" r="8" stroke-dasharray="3 3.28"/>`,
	markAgain: `<circle class="ring" cx="10" cy="10" r="8.2"/><path class="ring" d="M13.4 8.2A3.9 3.9 0 1 0 13.9 11M13.8 5.6v2.8H11"/>`,
	markDot:   `<circle cx="10" cy="10" r="4"/>`,
}

// drawMark returns the SVG for a mark. It's hidden from screen readers because
// the adjacent text already gives the state.
func drawMark(kind string) template.HTML {
	if marks[kind] == "" {
		kind = markDot
	}
	return template.HTML(`<svg class="mark is-` + kind + `" viewBox="0 0 20 20" aria-hidden="true">` + marks[kind] + `</svg>`)
}

// icons maps the icon names used in templates to SVG paths.
var icons = map[string]string{
	"home":      "M3 9.2 10 3l7 6.2V17h-4.6v-4.6H7.6V17H3z",
	"queue":     "M3 5h14M3 10h14M3 15h8",
	"mail":      "M2.8 5h14.4v10.4H2.8zM3 5.4l7 5.6 7-5.6",
	"database":  "M3.5 5.2c0-3 13-3 13 0v9.6c0 3-13 3-13 0zM3.5 5.2c0 3 13 3 13 0M3.5 10c0 3 13 3 13 0",
	"again":     "M16.4 7.6A6.9 6.9 0 1 0 17 10.8M16.8 3.6v4.2h-4.2",
	"search":    "M13.6 13.6 17.5 17.5M8.8 15a6.2 6.2 0 1 0 0-12.4 6.2 6.2 0 0 0 0 12.4z",
	"theme":     "M10 2.8a7.2 7.2 0 1 0 0 14.4zM10 2.8a7.2 7.2 0 0 1 0 14.4",
	"copy":      "M7 7h9.5v9.5H7zM4.5 13h-1V3.5H13v1",
	"clock":     "M10 17.2a7.2 7.2 0 1 0 0-14.4 7.2 7.2 0 0 0 0 14.4zM10 6v4.2l2.8 1.8",
	"parameter": "M4 6h6M14 6h2M4 14h2M10 14h6M12 4v4M8 12v4",
}

func drawIcon(name string) template.HTML {
	return template.HTML(`<svg class="icon" viewBox="0 0 20 20" aria-hidden="true"><path d="` + icons[name] + `"/></svg>`)
}
