package main

import (
	"mailraft/admin/api"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// boundaryFrontendCommand lists the front ends that have joined, and ends the access of one that is retired or
// compromised. A front end receives mail and passes it to the members; it stores no mail itself.
func boundaryFrontendCommand() *cli.Command {
	return accessCommand("frontend", "front end", func(s *session) error {
		return printList(s, apiPath("frontends"), nil, listing[api.FrontendInfo]{
			noun:   "front end",
			header: "front end\tsite\tjoined\trenewed\tserial number\tinvited by",
			id:     func(f api.FrontendInfo) string { return f.Name },
			row: func(now mail.Time, f api.FrontendInfo) []string {
				return []string{f.Name, orDash(f.Site), formatAge(now, f.Joined), formatAge(now, f.Renewed), f.Serial, orDash(f.InvitedBy)}
			},
		})
	})
}

// accessCommand returns the commands for one kind of host that has access to the boundary without being a member:
// front ends, or command line clients. The API removes both kinds by the same route.
func accessCommand(name, host string, list func(*session) error, removeFlags ...cli.Flag) *cli.Command {
	return &cli.Command{
		Name:  name,
		Usage: "list " + host + "s, or end their access",
		Subcommands: []*cli.Command{
			{
				Name:   "list",
				Usage:  "list " + host + "s that have access",
				Flags:  memberFlags(),
				Action: askMember(noArguments, list),
			},
			{
				Name:      "remove",
				Usage:     "end the access of a " + host + " immediately; it needs a new token to return",
				ArgsUsage: "NAME",
				Flags:     memberChangeFlags(removeFlags...),
				Action: askMember(oneArgument, func(s *session) error {
					order := api.PeerOrder{Order: s.newOrder(), Stolen: s.Bool("stolen")}
					return s.sendChange(apiPath("frontends", s.Args().First(), "remove"), nil, order)
				}),
			},
		},
	}
}
