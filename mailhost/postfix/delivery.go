package postfix

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Rerouting mail through the members should be invisible to users. This file
// preserves two side effects of the original route: how long it retried, and
// the headers it added, which Sieve rules may depend on.
//
//   - X-Original-To is added by our Postfix transport, because only Postfix
//     knows the address before alias expansion.
//   - Delivered-To is added by Dovecot's LMTP server if the transaction has a
//     single recipient, so our transport must not add another. If the original
//     route added it (AddsDeliveredTo), the installer checks that Dovecot will.
//   - Return-Path is always added by Dovecot's LMTP server.
//
// X-Original-To and Delivered-To require splitting a message into one
// transaction per recipient, so we only do that for sites that already had
// those headers. Where possible, the members do the splitting, which lets them
// store the message just once.

const (
	limitSuffix             = "_destination_recipient_limit" // appended to a transport name
	recipientLimitParameter = "mailraft" + limitSuffix

	// memberMaxRecipients is the most recipients per message that a member
	// accepts by default. Plan uses it as the recipient limit if the members do
	// the splitting, since Postfix would otherwise send only 50 at a time.
	memberMaxRecipients = "1000"
)

// flagsAttribute matches the flags attribute of a pipe(8) or lmtp(8) entry in
// master.cf, such as "flags=DRhu". D adds Delivered-To, and O adds
// X-Original-To.
var flagsAttribute = regexp.MustCompile(`\sflags=(\S*)`)

// builtInFlags are the flags equivalent to the headers that local(8) and
// virtual(8) add by default: Delivered-To and X-Original-To.
const builtInFlags = "DO"

// recordAddedHeaders records which headers an existing transport to Dovecot adds,
// and whether preserving them requires a recipient limit. entry is the
// transport's line in master.cf, and name and command are two of its columns.
func (s *detector) recordAddedHeaders(name, command, entry string) {
	flags := ""
	if command == "local" || command == "virtual" {
		flags = builtInFlags
	} else if match := flagsAttribute.FindStringSubmatch(entry); match != nil {
		flags = match[1]
	}
	s.AddsOriginalTo = s.AddsOriginalTo || strings.Contains(flags, "O")
	s.AddsDeliveredTo = s.AddsDeliveredTo || strings.Contains(flags, "D")

	// Both headers need one recipient per transaction. An lmtp(8) route that
	// already has that limit gets Delivered-To from Dovecot, even without the D
	// flag.
	dovecotAddsDeliveredTo := command == "lmtp" && s.all[name+limitSuffix] == "1"
	if strings.ContainsAny(flags, "DO") || dovecotAddsDeliveredTo {
		// Have Plan set our transport's recipient limit, to memberMaxRecipients
		// if the members do the splitting and to 1 otherwise. The empty value
		// makes Disconnect remove it again.
		s.Originals[recipientLimitParameter] = ""
	}
}

// MembersSplitRecipients reports whether the members, rather than Postfix, must
// split messages so that Dovecot gets one recipient per transaction. Messages
// only need splitting if originals has recipientLimitParameter. originals
// should include those saved by earlier runs, because r.Originals omits routes
// that already use our transport.
//
// Postfix has to do the splitting if X-Original-To is needed. The members can't
// derive that header from SMTP's ORCPT parameter, which any sender can set.
// Postfix also splits messages for a filtering proxy (r.Filter), which may
// treat each recipient differently.
func (r Routes) MembersSplitRecipients(originals Settings) bool {
	_, needsSplitting := originals[recipientLimitParameter]
	return needsSplitting && !r.AddsOriginalTo && r.Filter == ""
}

// MaxMessageSize returns Postfix's message_size_limit in bytes. It returns
// math.MaxInt64 if there's no limit, and 0 if the value is invalid.
func (r Routes) MaxMessageSize() int64 {
	size, err := strconv.ParseInt(r.messageSizeLimit, 10, 64)
	if err == nil && size == 0 {
		return math.MaxInt64
	}
	return size
}

const day = 24 * time.Hour

// timeUnits maps the time suffixes in postconf(5) to durations.
var timeUnits = map[string]time.Duration{"s": time.Second, "m": time.Minute, "h": time.Hour, "d": day, "w": 7 * day}

// parseTime parses a Postfix time value, such as "5m". defaultUnit applies if
// there's no suffix, and depends on the parameter.
func parseTime(value string, defaultUnit time.Duration) (time.Duration, error) {
	number := strings.TrimRight(value, "smhdw")
	n, err := strconv.Atoi(number)
	if number == value {
		return time.Duration(n) * defaultUnit, err
	}
	return time.Duration(n) * timeUnits[value[len(number):]], err
}

// ReadQueueLifetime returns how long the members should retry a message to
// match Postfix's maximal_queue_lifetime. The result is at least an hour, so
// that mail doesn't bounce during a failover, and at most 90 days, the longest
// that the members allow.
func ReadQueueLifetime(ctx context.Context) (time.Duration, error) {
	all, err := readPostconf(ctx, "-x")
	if err != nil {
		return 0, err
	}

	value := all["maximal_queue_lifetime"]
	lifetime, err := parseTime(value, day)
	if err != nil {
		return 0, fmt.Errorf("maximal_queue_lifetime = %s is not a valid time value; fix it in main.cf", value)
	}
	return min(max(lifetime, time.Hour), 90*day), nil
}
