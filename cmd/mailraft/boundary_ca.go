package main

import (
	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// boundaryCACommand replaces the certificate authority (CA) that signs the certificates of members.
// The replacement has steps, so that the hosts can connect to each other all the time: first all hosts trust both CAs,
// then they get certificates from the new CA, and at last the administrator ends the trust in the old CA.
func boundaryCACommand() *cli.Command {
	change := func(op ops.Op, usage string, own ...cli.Flag) *cli.Command {
		return newChange(string(op), usage,
			noArguments, func(s *session) error {
				return s.sendChange(apiPath("ca", string(op)), nil, &api.CAOrder{Now: s.Bool("now")})
			},
			own...)
	}
	return newGroup("ca", "show or replace the certificate authority",
		newQuery("show", "show the CA and the progress of its replacement", noArguments, showCA),
		change(ops.Rotate, "create a new CA; all members start to trust it, and then renew their certificates"),
		change(ops.Finish, "stop trusting the old CA, after all members have renewed their certificates",
			nowFlag("members that are behind; they must join again")),
	)
}

func showCA(s *session) error {
	ca, err := get[api.CAInfo](s, "/v1/ca", nil)
	if err != nil {
		return err
	}

	return printDocument(s, ca, ca.Pin, func(w screen) {
		w.printf("CA %s signs certificates, and is valid until %s\n", ca.Pin, formatTime(ca.Expires))
		switch r := ca.Rotation; {
		case r == nil:
			w.println("it is not being replaced")
		case r.NewCASigns:
			w.printf("it replaces %s, which is trusted until you run: mailraft boundary ca finish\n", r.PreviousPin)
		default:
			w.printf("%s replaces it as soon as all members trust it\n", r.Pin)
		}

		w.println()
		const pinShown = 13 // characters; a pin is the hash that identifies a CA
		t := newTable(w, "member\ttrusts\tsigned by\tnote")
		for _, m := range ca.Members {
			note := ""
			if m.Behind {
				note = "the next step waits for it"
			}
			t.addRow(m.Name, truncateText(orDash(m.TrustedCA), pinShown), truncateText(orDash(m.SigningCA), pinShown), note)
		}
		t.Flush()
	})
}
