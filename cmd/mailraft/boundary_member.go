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

// This file has the subcommands of "boundary" that act on one member, and the notes in the list of members.

// memberChange returns a command that drains, undrains, removes or readdresses one member. own are the flags of this
// operation; the flags of the other operations read as not set.
func memberChange(op ops.Op, usage string, own ...cli.Flag) *cli.Command {
	takesTime := op == ops.Drain || op == ops.Remove
	return newChange(string(op)+" NAME", usage,
		oneArgument, func(s *session) error {
			order := api.MemberOrder{
				Now:     s.Bool("now"),
				Stolen:  s.Bool("compromised"),
				Dead:    s.Bool("dead"),
				Consent: s.String("confirm"),
				Address: s.String("address"),
			}

			err := s.sendChange(apiPath("members", s.argument, string(op)), nil, &order)
			hasBegun := err == nil && takesTime && !s.isDryRun
			if hasBegun && s.output == outputTable {
				s.println("continuing in the background; see: mailraft boundary members")
			}
			return err
		},
		own...)
}

func transferLeader(s *session) error {
	l, err := post[api.Leader](s, "/v1/leader", nil, &api.LeaderOrder{Member: s.argument})
	if err != nil {
		return err
	}
	return printDocument(s, l, l.Member, func(w screen) {
		if l.DryRun {
			w.println("dry run: leader not changed")
			return
		}
		w.println(l.Member + " is now the leader")
	})
}

func listFormerMembers(s *session) error {
	return printList(s, "/v1/members/former", nil, listing[api.Former]{
		noun:   "former member",
		header: "member\tcause\tsince\tqueue database id\tby\treason",
		id:     func(f api.Former) any { return f.ID },
		row: func(now mail.Time, f api.Former) cells {
			return cells{f.Name, f.Cause, formatAge(now, f.At), f.ID, orDash(f.By), truncateText(f.Reason, 60)}
		},
	})
}

// joinNoteTime is for how long the list of members shows from where, and with whose token, a member has joined.
const joinNoteTime = 7 * 24 * time.Hour

// memberNote describes unusual conditions of a member, or returns "".
func memberNote(now mail.Time, m api.MemberInfo) string {
	notes := slices.Clone(m.Notices)
	switch {
	case m.Leaving:
		notes = append(notes, "being removed")
	case m.Drained != 0:
		notes = append(notes, "drained "+formatAge(now, m.Drained)+" ago")
	}

	if m.JoinedFrom != "" && now.Sub(m.Joined) < joinNoteTime {
		notes = append(notes, fmt.Sprintf("joined %s ago from %s with a token created by %s",
			formatAge(now, m.Joined), m.JoinedFrom, cmp.Or(m.InvitedBy, "an unknown administrator")))
	}
	if m.RemainingMessages > 0 {
		notes = append(notes, countItems(m.RemainingMessages, "message")+" left")
	}
	if m.Gap != nil {
		notes = append(notes, "lost Safety Net mail delivered before "+formatTime(m.Gap.Until))
	}
	if m.Refill != nil && m.Refill.IsPending() {
		notes = append(notes, refillText(*m.Refill))
	}

	return localizeSentence(strings.Join(notes, ", "))
}

// refillText describes the content that a member still has to fetch from others.
func refillText(r api.Refill) string {
	least := ""
	if r.Counting {
		least = "at least "
	}
	text := fmt.Sprintf("fetching content for %s%s (%s)", least, countItems(r.Missing, "message"), formatSize(r.MissingBytes))
	if r.Unavailable > 0 {
		text += fmt.Sprintf(", %s not yet available", formatCount(r.Unavailable))
	}
	if r.RemainingTime > 0 {
		text += ", about " + shortDuration(r.RemainingTime.Std()) + " left"
	}
	return text
}
