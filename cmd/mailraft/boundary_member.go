package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// This file implements the "boundary" subcommands that act on a single member,
// and the notes column of "boundary members".

// memberChangeCommand returns a command that applies op (drain, undrain, remove
// or set) to one member.
//
// flags lists the flags that op supports. Reading any other flag yields its
// zero value, which lets all four commands share one action. See
// [api.MemberRequest] for their effects.
func memberChangeCommand(op ops.Op, usage string, flags ...cli.Flag) *cli.Command {
	isAsync := op == ops.Drain || op == ops.Remove
	return newChange(string(op)+" NAME", usage,
		oneArgument, func(s *session) error {
			req := api.MemberRequest{
				Now:         s.Bool("now"),
				Compromised: s.Bool("compromised"),
				Dead:        s.Bool("dead"),
				Confirm:     s.String("confirm"),
				Address:     s.String("address"),
			}

			err := s.sendChange(apiPath("members", s.argument, string(op)), nil, &req)
			started := err == nil && isAsync && !s.isDryRun
			if started && s.output == outputTable {
				s.println("continuing in the background; see: mailraft boundary members")
			}
			return err
		},
		flags...)
}

func transferLeader(s *session) error {
	l, err := post[api.Leader](s, "/v1/leader", nil, &api.LeaderRequest{Member: s.argument})
	if err != nil {
		return err
	}
	return printDocument(s, l, l.Member /* id */, func(w screen) {
		if l.DryRun {
			w.println("dry run: leader not changed")
			return
		}
		w.println(l.Member + " is now the leader")
	})
}

func listFormerMembers(s *session) error {
	return printList(s, "/v1/members/former", nil, listing[api.FormerMember]{
		noun:   "former member",
		header: "member\tcause\tsince\tqueue database id\tby\treason",
		id:     func(f api.FormerMember) any { return f.ID },
		row: func(now mail.Time, f api.FormerMember) cells {
			return cells{f.Name, f.Cause, formatAge(now, f.At), f.ID, orDash(f.By), truncateText(f.Reason, 60)}
		},
	})
}

// joinNotePeriod is how long after a member joins we keep showing where it
// joined from and who created its token.
const joinNotePeriod = 7 * 24 * time.Hour

// memberNote describes anything unusual about m, or returns "" if there's
// nothing to report.
func memberNote(now mail.Time, m api.MemberInfo) string {
	parts := slices.Clone(m.Notices)
	switch {
	case m.Leaving:
		parts = append(parts, "being removed")
	case m.Drained != 0:
		parts = append(parts, "drained "+formatAge(now, m.Drained)+" ago")
	}

	if m.JoinedFrom != "" && now.Sub(m.Joined) < joinNotePeriod {
		credential := "a token created by " + cmp.Or(m.InvitedBy, "an unknown administrator")
		if strings.HasPrefix(m.InvitedBy, api.JoinSecretPrefix) {
			credential = "the join secret"
		}
		parts = append(parts, fmt.Sprintf("joined %s ago from %s with %s", formatAge(now, m.Joined), m.JoinedFrom, credential))
	}
	if m.RemainingMessages > 0 {
		parts = append(parts, countItems(m.RemainingMessages, "message")+" left")
	}
	if m.Gap != nil {
		parts = append(parts, "lost Safety Net mail delivered before "+formatTime(m.Gap.Until))
	}
	if m.Refill != nil && m.Refill.IsPending() {
		parts = append(parts, refillText(*m.Refill))
	}

	return localizeTimes(strings.Join(parts, ", "))
}

// refillText describes a member's progress in fetching missing message content
// from the other members.
func refillText(r api.Refill) string {
	qualifier := ""
	// While the member is still counting, the totals are only a lower bound.
	if r.Counting {
		qualifier = "at least "
	}
	text := fmt.Sprintf("fetching content for %s%s (%s)", qualifier, countItems(r.Missing, "message"), api.FormatBytes(r.MissingBytes))
	if r.Unavailable > 0 {
		text += fmt.Sprintf(", %s not yet available", formatCount(r.Unavailable))
	}
	if r.RemainingTime > 0 {
		text += ", about " + shortDuration(r.RemainingTime.Std()) + " left"
	}
	return text
}
