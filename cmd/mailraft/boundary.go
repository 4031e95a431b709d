package main

import (
	"cmp"
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/urfave/cli/v2"
)

// boundaryCommand returns the "boundary" commands, which manage the cluster
// itself: its members, its certificates and remote CLI access.
func boundaryCommand() *cli.Command {
	group := newGroup("boundary", "manage cluster membership and remote access",
		newQuery("members", "list cluster members", noArguments, listMembers),
		boundaryStatsCommand(),
		boundaryEventsCommand(),
		boundaryInitCommand(),
		boundaryTokenCommand(),
		newQuery("tokens", "list valid join tokens", noArguments, listTokens),
		newChange("revoke ID", "revoke a join token; hosts that already used it keep their access",
			oneArgument, func(s *session) error {
				return s.sendChange(apiPath("tokens", s.argument, "revoke"), nil, &api.ChangeRequest{})
			}),
		newChange("revoke-secret", "revoke the join secret; hosts that already used it keep their access",
			noArguments, sendEmptyRequest("/v1/join-secret/revoke")),
		boundaryJoinCommand(),
		memberChangeCommand(ops.Drain, "stop accepting mail on a member and hand over its messages to the other members",
			nowFlag("load balancers, or for two other members to be ready to accept mail")),
		memberChangeCommand(ops.Undrain, "return a drained member to service and cancel any pending removal"),
		memberChangeCommand(ops.Remove, "permanently remove a member, draining it first if it is running",
			nowFlag("the drain or the message content comparison; the other members take over once the member's lease expires"),
			boolFlag("compromised",
				"like --now, but also revoke all tokens, the join secret and all clients with the client role; rotate the CA afterward"),
			boolFlag("dead", "remove the member only if it is down"),
			confirmFlag("member", "message content stored only on this member will be lost, or mail will be left on a single disk")),
		newChange("readmit NAME", "let a removed member join again with the join secret",
			oneArgument, func(s *session) error {
				return s.sendChange(apiPath("members", s.argument, "readmit"), nil, &api.ChangeRequest{})
			}),
		// NAME is the member that moved. "This member" is the one that receives
		// the request.
		memberChangeCommand(ops.Set, "give this member the new address of a member it cannot reach",
			requiredFlag("address", "the other member's new cluster address, as `HOST:PORT`")),
		newQuery("former", "list removed and replaced members", noArguments, listFormerMembers),
		newChange("transfer-leader [NAME]", "transfer leadership to another member", optionalArgument, transferLeader),
		boundaryAwaitTurnCommand(),
		newChange("finish-upgrade",
			"switch to the new data format now instead of after a week; you cannot downgrade afterward",
			noArguments, sendEmptyRequest("/v1/upgrade/finish")),
		newChange("confirm-loss", "clear the warnings about mail lost by restoring members from disk images, or neither relayed nor returned",
			noArguments, sendEmptyRequest("/v1/rollback/confirm")),
		newChange("confirm-time", "accept a forward clock jump immediately; cluster time can never be set back",
			noArguments, sendEmptyRequest("/v1/time/confirm")),
		boundaryRecoverCommand(),
		boundaryReinstateCommand(),
		boundaryCACommand(),
		boundaryClientCommand(),
		boundaryEnrollCommand(),
	)
	group.Aliases = []string{"cluster"}
	return group
}

// boundaryTokenCommand returns "boundary token".
func boundaryTokenCommand() *cli.Command {
	return newChange("token", "create a join token for another host",
		noArguments, createToken,
		stringFlag("replace",
			"`NAME` of a member that lost its disk and is rejoining with an empty one; the other members take over its old messages"),
		confirmFlag("member being replaced", "mail stored only on its disk will be lost"),
		flagWithDefault("role", "member", "`ROLE` of the new host: member, client (full CLI access), "+
			"reader (read-only CLI access), helpdesk (search, retry and resubmit a user's mail), "+
			"monitor (status, check and metrics only) or mailbox (database report only)"),
		&cli.IntFlag{Name: "shard", DefaultText: "1",
			Usage: "add the new member to shard `N`; required with multiple shards (experimental)"},
		boolFlag("witness", "add the new member as a witness, which votes but stores mail only while another member is unavailable"),
		&cli.IntFlag{Name: "max-uses", Value: 1, Usage: "allow up to `N` hosts to use the token"},
		flagWithDefault("ttl", "1h", "`TIME` until the token expires"))
}

// createToken implements "boundary token". With -o id, it prints just the
// token, for scripts.
func createToken(s *session) error {
	ttl, err := mail.ParseTypedDuration(s.String("ttl"))
	if err != nil {
		return usageError("--ttl: %w", err)
	}
	token, err := post[api.Token](s, "/v1/tokens", nil, &api.TokenRequest{
		Role:    api.TokenRole(s.String("role")),
		Replace: s.String("replace"),
		Confirm: s.String("confirm"),
		Shard:   s.Int("shard"),
		Witness: s.Bool("witness"),
		MaxUses: s.Int("max-uses"),
		TTL:     mail.DurationOf(ttl),
	})
	if err != nil {
		return err
	}

	if token.Warning != "" {
		s.printWarnings(token.Warning)
	}
	return printDocument(s, token, token.Token, func(w screen) { printToken(w, token, s.String("replace")) })
}

// printToken prints a new token and the command to redeem it. replaced names
// the member that is rejoining with an empty disk, or is empty for a new host.
// A dry run creates no token, so it instead lists token.MissingContent, the messages
// whose content only the replaced member has.
func printToken(w screen, token api.Token, replaced string) {
	if token.Token == "" {
		w.println("dry run: no token created")
		printMissingContent(w, token.MissingContent)
		return
	}

	ttl := mail.FormatDuration(token.TTL.Std())
	command := "mailraft boundary join"
	if token.Role.IsClient() {
		command = "mailraft boundary enroll"
	}
	if replaced != "" {
		w.printf("%s\n\nThis token lets %s rejoin with an empty data directory within %s. Once it rejoins, its old data directory will be rejected.\n",
			token.Token, replaced, ttl)
	} else {
		w.printf("%s\n\nThis token can be used %s and expires in %s.\n", token.Token, countTimes(token.MaxUses), ttl)
	}

	w.printf("The token will not be shown again. Run this command on the other host and paste the token when prompted:\n\n  %s\n",
		phrase.ShellCommand(command, cmp.Or(token.Address, "HOST:PORT")))
	if token.Role == api.TokenMailbox {
		w.println("\nFor a Dovecot pair, paste it at the \"mailraft dovecot setup\" prompt instead.")
	}
}

func listTokens(s *session) error {
	return printList(s, "/v1/tokens", nil, listing[api.TokenInfo]{
		noun:   "token",
		header: "id\trole\tuses left\tvalid until\tcreated by",
		row: func(_ mail.Time, k api.TokenInfo) cells {
			return cells{k.ID, k.Role, k.UsesLeft, k.Expires, orDash(k.By)}
		},
	})
}

func countTimes(n int) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// listMembers implements "boundary members". Administrators know a member's ID,
// which identifies its data directory, as its "queue database ID".
func listMembers(s *session) error {
	var st api.Status // only the table needs this, for the "shard" and "behind" columns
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

// newestFormat returns the newest version of the Raft log entry format that m's
// software supports, or "-" if it's unknown. Members can differ during an
// upgrade.
func newestFormat(m api.MemberInfo) any {
	if m.Progress == nil || m.Progress.Format == 0 {
		return "-"
	}
	return m.Progress.Format
}

// memberHeader returns the table header for [memberRow]. The shard column is
// omitted if the cluster has a single shard and no witness.
func memberHeader(st *api.Status) string {
	if st.IsUnsharded() {
		return "member\tstate\trole\tsite\tsmtp\tbehind\tsince"
	}
	return "member\tstate\trole\tshard\tsite\tsmtp\tbehind\tsince"
}

// memberRow returns the columns shared by "status" and "boundary members". The
// "behind" column compares its Raft commit index with the last entry that m had
// applied, according to the leader. m.Progress is nil if the leader didn't
// respond or has no report from m.
//
// The column is blank for the leader, which the others are measured against.
// Its own progress dates from its last heartbeat, so it would seem to be behind.
func memberRow(now mail.Time, st *api.Status, m api.MemberInfo) cells {
	behind := "-"
	if commit := st.Member.CommitIndex; m.Progress != nil && m.Role != api.RoleLeader {
		behind = fmt.Sprint(commit - min(commit, m.Progress.AppliedIndex))
	}
	row := cells{m.Name, m.State, m.Role}
	switch {
	case st.IsUnsharded():
	case m.Witness:
		row = append(row, "witness")
	default:
		row = append(row, m.Shard)
	}
	return append(row, orDash(m.Site), orDash(m.SMTP), behind, formatAge(now, m.Since))
}
