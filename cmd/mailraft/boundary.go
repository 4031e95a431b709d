package main

import (
	"cmp"
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// boundaryCommand manages who belongs to the boundary. Its subcommands add and remove members, and give remote command
// lines access.
func boundaryCommand() *cli.Command {
	return newGroup("boundary", "manage members and the access of other hosts",
		newQuery("members", "list the members", noArguments, listMembers),
		boundaryRatesCommand(),
		boundaryEventsCommand(),
		boundaryInitCommand(),
		boundaryTokenCommand(),
		newQuery("tokens", "list the tokens that can be used", noArguments, listTokens),
		newChange("revoke ID", "make a token invalid; hosts that have joined with it keep their access",
			oneArgument, func(s *session) error {
				return s.sendChange(apiPath("tokens", s.argument, "revoke"), nil, &api.Order{})
			}),
		boundaryJoinCommand(),
		memberChange(ops.Drain, "stop accepting mail on a member and hand its messages over to the others",
			nowFlag("two other members that can accept mail")),
		memberChange(ops.Undrain, "let a drained member accept mail again; also cancels its removal"),
		memberChange(ops.Remove, "remove a member permanently; a running member is drained first",
			nowFlag("a drain, or for the members to compare their content; they take over when its lease has expired"),
			boolFlag("compromised", "like --now, and also remove all tokens and all clients of the role client; then replace the CA"),
			boolFlag("dead", "remove the member only if it is down; if it is running, change nothing"),
			confirmFlag("member", "content is lost that only this member has, or mail stays on a single disk")),
		memberChange(ops.Set, "tell this member the new address of another member that it cannot find",
			requiredFlag("address", "cluster address `HOST:PORT` at which the other member answers")),
		hide(newQuery("former", "list members that were removed or replaced", noArguments, listFormerMembers)),
		hide(newChange("transfer-leader [NAME]", "make another member the leader", optionalArgument, transferLeader)),
		boundaryTurnCommand(),
		newChange("finish-upgrade",
			"use the format of the new version now instead of after a week; the old version cannot run afterwards",
			noArguments, sendEmptyOrder("/v1/upgrade/finish")),
		newChange("confirm-loss", "end the warning that mail may be missing after all members were restored from disk images",
			noArguments, sendEmptyOrder("/v1/rollback/confirm")),
		newChange("confirm-time", "follow the clocks at once after they have jumped ahead; the time can never be set back",
			noArguments, sendEmptyOrder("/v1/time/confirm")),
		boundaryRecoverCommand(),
		boundaryReinstateCommand(),
		boundaryCACommand(),
		boundaryClientCommand(),
		boundaryEnrollCommand(),
	)
}

// boundaryTokenCommand creates a token: a short-lived secret with which a new host gets its certificate from a member.
func boundaryTokenCommand() *cli.Command {
	return newChange("token", "create a token that lets another host join",
		noArguments, createToken,
		stringFlag("replace",
			"`NAME` of a member that lost its disk and joins again with an empty one; other members take over its old messages"),
		confirmFlag("replaced member", "mail is lost that only its disk has"),
		presetFlag("role", "member", "`ROLE` of the new host: member, client (command line), "+
			"reader (command line without changes), helpdesk (search, retry, send a user's mail again), "+
			"monitor (only status, check and metrics) or mailbox (only database report)"),
		&cli.IntFlag{Name: "shard", DefaultText: "1",
			Usage: "shard `N` of the new member; required if there are several, which is experimental"},
		boolFlag("witness", "the new member votes, and stores mail only while another member is missing"),
		&cli.IntFlag{Name: "max-uses", Value: 1, Usage: "number `N` of hosts that can use the token"},
		presetFlag("ttl", "1h", "`TIME` until the token expires"))
}

func createToken(s *session) error {
	life, err := mail.ParseDuration(s.String("ttl"))
	if err != nil {
		return usageError("--ttl: %w", err)
	}
	token, err := post[api.Token](s, "/v1/tokens", nil, &api.TokenOrder{
		Role:     api.TokenRole(s.String("role")),
		Replace:  s.String("replace"),
		Consent:  s.String("confirm"),
		Shard:    s.Int("shard"),
		Witness:  s.Bool("witness"),
		Uses:     s.Int("max-uses"),
		Lifetime: mail.DurationOf(life),
	})
	if err != nil {
		return err
	}

	if token.Warning != "" {
		s.printWarnings(token.Warning)
	}
	return printDocument(s, token, token.Token, func(w screen) { printToken(w, token, s.String("replace")) })
}

// printToken prints a token and the command that uses it. replaced is the member
// that joins again, or "" for a new host.
func printToken(w screen, token api.Token, replaced string) {
	if token.Token == "" {
		w.println("dry run: no token was created")
		printMissingContent(w, token.Unstored)
		return
	}

	life := mail.FormatDuration(token.Lifetime.Std())
	command := "mailraft boundary join"
	if token.Role.IsClient() {
		command = "mailraft boundary enroll"
	}
	if replaced != "" {
		w.printf("%s\n\nWith this token, %s can join again within %s, with an empty data directory. From then on, its old data directory is rejected.\n",
			token.Token, replaced, life)
	} else {
		w.printf("%s\n\nThe token can be used %s within %s.\n", token.Token, countTimes(token.Uses), life)
	}

	w.printf("It is shown only once. Run this on the other host, and paste the token:\n\n  %s\n",
		mail.ShellCommand(command, cmp.Or(token.Address, "HOST:PORT")))
	if token.Role == api.TokenMailbox {
		w.println("\nFor a pair of Dovecot servers, paste it when \"mailraft dovecot setup\" asks for it instead.")
	}
}

func listTokens(s *session) error {
	return printList(s, "/v1/tokens", nil, listing[api.TokenInfo]{
		noun:   "token",
		header: "id\trole\tuses left\tvalid until\tcreated by",
		row: func(_ mail.Time, k api.TokenInfo) cells {
			return cells{k.ID, k.Role, k.Uses, k.Until, orDash(k.By)}
		},
	})
}

func countTimes(n int) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

func listMembers(s *session) error {
	var st api.Status // its commit index shows how far a member is behind
	if s.output == outputTable {
		var err error
		if st, err = s.getStatus(); err != nil {
			return err
		}
	}
	return printList(s, "/v1/members", nil, listing[api.MemberInfo]{
		noun:   "member",
		header: memberHeader(&st) + "\taddress\tformat\tqueue database id\tnote",
		id:     func(m api.MemberInfo) any { return m.ID },
		row: func(now mail.Time, m api.MemberInfo) cells {
			return append(memberRow(now, &st, m), m.Address, newestFormat(m), m.ID, memberNote(now, m))
		},
	})
}

// newestFormat returns the newest format of log entries that a member supports.
func newestFormat(m api.MemberInfo) any {
	if m.Progress == nil || m.Progress.Format == 0 {
		return "-"
	}
	return m.Progress.Format
}

// memberHeader returns the header for memberRow. Most boundaries have one shard and no witness, and need no column for it.
func memberHeader(st *api.Status) string {
	if st.IsUniform() {
		return "member\tstate\trole\tsite\tsmtp\tbehind\tsince"
	}
	return "member\tstate\trole\tshard\tsite\tsmtp\tbehind\tsince"
}

// memberRow returns the columns that "status" and "boundary members" share. The
// column "behind" is the number of committed entries that the member had not
// applied when it last reported to the leader.
func memberRow(now mail.Time, st *api.Status, m api.MemberInfo) cells {
	behind := "-"
	if commit := st.Member.CommitIndex; m.Progress != nil {
		behind = fmt.Sprint(commit - min(commit, m.Progress.AppliedIndex))
	}
	row := cells{m.Name, m.State, m.Role}
	switch {
	case st.IsUniform():
	case m.Witness:
		row = append(row, "witness")
	default:
		row = append(row, m.Shard)
	}
	return append(row, orDash(m.Site), orDash(m.SMTP), behind, formatAge(now, m.Since))
}
