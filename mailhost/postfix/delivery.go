package postfix

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/program"
)

// Users must not notice that their mail takes a new way. This file finds what the old way did besides storing the mail: the
// header fields that it added, which Sieve rules may test, and for how long it retried.
//
//   - Our service adds X-Original-To, because only Postfix knows the address before its aliases.
//   - Dovecot's LMTP adds Delivered-To if a message has one recipient. Our service must not add a second one.
//   - Dovecot's LMTP always adds Return-Path.
//
// The first two fields need a transaction for each recipient, so only a site that had them gets such a limit. If possible,
// the members split a message when they deliver it, because they then store it only once.

const (
	limitSuffix    = "_destination_recipient_limit" // follows the name of a service
	recipientLimit = "mailraft" + limitSuffix

	memberRecipients = "1000" // as many as a member accepts by default; Postfix would split a message after 50
)

// flagsAttribute matches the flags of pipe(8) and lmtp(8) in master.cf.
var flagsAttribute = regexp.MustCompile(`\sflags=(\S*)`)

// builtInFlags stands for the fields that local(8) and virtual(8) add without any flags.
const builtInFlags = "DO"

// keepFields records the header fields that a transport to Dovecot adds.
func (s *search) keepFields(ctx context.Context, transport string) {
	name, _, _ := strings.Cut(transport, ":")
	name = cmp.Or(name, "local") // without a mailbox_transport, the local agent runs mailbox_command
	entry, _ := program.Run(ctx, "", "postconf", "-M", name+"/unix")
	words := strings.Fields(entry)
	if len(words) <= commandColumn {
		return
	}

	command, flags := words[commandColumn], ""
	if command == "local" || command == "virtual" {
		flags = builtInFlags
	} else if match := flagsAttribute.FindStringSubmatch(entry); match != nil {
		flags = match[1]
	}
	s.AddsOriginalTo = s.AddsOriginalTo || strings.Contains(flags, "O")
	s.AddsDeliveredTo = s.AddsDeliveredTo || strings.Contains(flags, "D")

	getsFieldFromDovecot := command == "lmtp" && s.all[name+limitSuffix] == "1"
	if strings.ContainsAny(flags, "DO") || getsFieldFromDovecot {
		s.Settings[recipientLimit] = ""
	}
}

// SplitsAtDelivery reports whether the members must give Dovecot one recipient at a time. old is as for Plan.
// Postfix must split the message itself for X-Original-To, because ORCPT cannot replace that field: any sender can choose it.
// It also does so for a filter, which may decide for each recipient.
func (w Ways) SplitsAtDelivery(old Settings) bool {
	_, needsLimit := old[recipientLimit]
	return needsLimit && !w.AddsOriginalTo && w.Filter == ""
}

const day = 24 * time.Hour

// timeUnits are those of postconf(5). The lifetime of the queue is in days if it has no unit.
var timeUnits = map[string]time.Duration{"s": time.Second, "m": time.Minute, "h": time.Hour, "d": day, "w": 7 * day, "": day}

// ReadLifetime returns for how long the members must retry mail to do as Postfix does. That is at least an hour, so that
// no mail is returned during a failover, and at most the 90 days that the members allow.
func ReadLifetime(ctx context.Context) (time.Duration, error) {
	all, err := readSettings(ctx, "-x")
	if err != nil {
		return 0, err
	}

	value := all["maximal_queue_lifetime"]
	number := strings.TrimRight(value, "smhdw")
	n, err := strconv.Atoi(number)
	if err != nil {
		return 0, fmt.Errorf("maximal_queue_lifetime = %s is not a valid time value; fix it in main.cf", value)
	}
	return min(max(time.Duration(n)*timeUnits[value[len(number):]], time.Hour), 90*day), nil
}
