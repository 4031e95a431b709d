package console

import (
	"cmp"
	"fmt"
	"html/template"
	"math"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// This file has the functions with which all pages and templates show times, numbers and symbols,
// so that the same thing looks the same on every page.

// clock writes times in the zone of the console's host. Ages are counted from the time of the boundary, because
// the clock of the browser may be wrong.
type clock struct {
	Now  mail.Time // of the boundary
	zone *time.Location
}

func newClock(now mail.Time) clock { return clock{Now: now, zone: time.Local} }

// timeText is a time or an age, with the complete time as a tooltip.
type timeText struct {
	At         mail.Time
	Text, Full string
}

// describe returns t with the text that the page shows for it, or nil if there is no time.
func (c clock) describe(t mail.Time, text string) *timeText {
	if t == 0 {
		return nil
	}
	return &timeText{At: t, Text: text, Full: c.format(t, "2 Jan 2006, 15:04:05")}
}

// Age returns how long ago t was, or nil if there is no time.
func (c clock) Age(t mail.Time) *timeText { return c.describe(t, formatSpan(c.Now.Sub(t))) }

// At returns the time of day, with the date if it is not today.
func (c clock) At(t mail.Time) *timeText { return c.timeOfDay(t, "15:04:05") }

// Minute is like At, without the seconds.
func (c clock) Minute(t mail.Time) *timeText { return c.timeOfDay(t, "15:04") }

func (c clock) timeOfDay(t mail.Time, layout string) *timeText {
	if c.format(t, time.DateOnly) != c.format(c.Now, time.DateOnly) {
		layout = "2 Jan, 15:04"
	}
	return c.describe(t, c.format(t, layout))
}

func (c clock) format(t mail.Time, layout string) string { return t.Std().In(c.zone).Format(layout) }

// formatSpan returns a duration with at most two units, such as "1 min 12 s".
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

// formatAbout returns an estimated duration, such as "about 12 s".
func formatAbout(d mail.Duration) string {
	if d.Std() < time.Second {
		return formatSpan(d.Std())
	}
	return "about " + formatSpan(d.Std())
}

func formatCount(n int) string { return humanize.Comma(int64(n)) }

// formatShort returns a large number in a few characters, such as "1.5 M".
func formatShort(n int) string {
	switch {
	case n >= 1_000_000:
		return fmt.Sprintf("%.1f M", float64(n)/1e6)
	case n >= 100_000:
		return fmt.Sprintf("%d k", n/1000)
	}
	return formatCount(n)
}

// formatRate returns a number of messages per second or per minute.
func formatRate(rate float64) string {
	if rate >= 10 {
		return formatCount(int(rate + 0.5))
	}
	return humanize.FtoaWithDigits(math.Round(10*rate)/10, 1)
}

// formatFlow returns the rate of a member or a destination. It is measured over ten seconds, so a low rate is shown
// as the few messages that were counted.
func formatFlow(perSecond float64) string {
	switch {
	case perSecond >= api.BusyRate:
		return formatRate(perSecond) + "/s"
	case perSecond > 0:
		return formatRate(10*perSecond) + " just now"
	}
	return "idle"
}

func formatBytes(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }

// countOf returns a number with its noun, such as "1 message" or "1,234 messages".
func countOf(n int, noun string) string {
	return formatCount(n) + " " + english.PluralWord(n, noun, "")
}

// percent returns a share for an attribute of an SVG element.
func percent(share float64) string {
	text := fmt.Sprintf("%.2f", 100*min(max(share, 0), 1))
	return strings.TrimRight(strings.TrimRight(text, "0"), ".") + "%"
}

const (
	smtpPort = "25"  // is not shown, because almost all next hops have this port
	anyMX    = "mx:" // the next hop of all domains that are found by their MX records
)

// destination splits the key of a queue into the displayed name and the kind of its destination.
func destination(queue mail.QueueKey) (name, kind string) {
	name = queue.Name()
	switch queue.Kind() {
	case mail.QueueDatabase:
		return name, "mailbox database"
	case mail.QueueResubmit:
		return name + ", resubmitted", "resubmissions"
	case mail.QueueRelay:
		if name == anyMX {
			return "Other domains", "via MX lookup"
		}
		name = strings.TrimPrefix(strings.TrimPrefix(name, "smtp://"), "smtps://")
		return strings.TrimSuffix(name, ":"+smtpPort), "next hop"
	}
	return string(queue), ""
}

// templateFuncs are the functions of all templates.
func (c *Console) templateFuncs() template.FuncMap {
	return template.FuncMap{
		"base":     func() string { return c.access.base },
		"helpdesk": c.members.isHelpdesk,
		"mark":     drawMark,
		"icon":     drawIcon,
		"count":    formatCount,
		"short":    formatShort,
		"countOf":  countOf,
		"rate":     formatRate,
		"bytes":    formatBytes,
		"percent":  percent,
		"about":    formatAbout,
		"words":    strings.Fields,
		"commandLine": func(label, on, start string, words ...string) api.Action {
			return api.Action{Label: label, Host: on, Command: mail.ShellCommand(start, words...)}
		},
		"address": func(a string) template.HTML { // breaks before the @, if it must
			return template.HTML(strings.ReplaceAll(template.HTMLEscapeString(cmp.Or(a, "<>")), "@", "<wbr>@"))
		},
	}
}

// The kinds of marks. A mark is the symbol beside a state. Each kind has its own shape, so that it is recognized
// without its colour. The values of the answers in a status are kinds of marks, too.
const (
	markOK    = api.ValueOK
	markWarn  = api.ValueWarn
	markNo    = api.ValueNo
	markNone  = api.ValueNone // not known, or not yet
	markAgain = "again"       // mail is sent again
	markDot   = "dot"         // for any other kind
)

// marks has the SVG shape of each kind of mark.
var marks = map[string]string{
	markOK: `<circle cx="10" cy="10" r="9"/><path class="cut" d="m6 10.3 2.7 2.7L14 7.4"/>`,
	markWarn: `<path d="M8.5 2.2a1.75 1.75 0 0 1 3 0l7 12.4a1.75 1.75 0 0 1-1.5 2.6H3a1.75 1.75 0 0 1-1.5-2.6z"/>` +
		`<path class="cut" d="M10 7v4.2M10 14v.1"/>`,
	markNo:    `<path d="M6.6 1.2h6.8l5.4 5.4v6.8l-5.4 5.4H6.6l-5.4-5.4V6.6z"/><path class="cut" d="m7 7 6 6m0-6-6 6"/>`,
	markNone:  `<circle class="ring" cx="10" cy="10" r="8" stroke-dasharray="3 3.28"/>`,
	markAgain: `<circle class="ring" cx="10" cy="10" r="8.2"/><path class="ring" d="M13.4 8.2A3.9 3.9 0 1 0 13.9 11M13.8 5.6v2.8H11"/>`,
	markDot:   `<circle cx="10" cy="10" r="4"/>`,
}

// drawMark returns the mark of a state. Screen readers skip the mark, because text beside it names the state.
func drawMark(kind string) template.HTML {
	if marks[kind] == "" {
		kind = markDot
	}
	return template.HTML(`<svg class="mark is-` + kind + `" viewBox="0 0 20 20" aria-hidden="true">` + marks[kind] + `</svg>`)
}

// icons has the SVG path of each icon, by the name that the templates use.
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
