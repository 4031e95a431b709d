package main

import (
	"mailraft/admin/api"
	"mailraft/internal/mail/ops"

	"github.com/urfave/cli/v2"
)

// boundaryCACommand returns the "boundary ca" commands, which show and rotate
// the certificate authority that signs the members' certificates.
//
// Rotation has three steps so that members can always connect to each other.
// First they all trust both CAs, then they get certificates from the new one,
// and finally the administrator retires the old one with "ca finish".
func boundaryCACommand() *cli.Command {
	rotationStep := func(op ops.Op, usage string, flags ...cli.Flag) *cli.Command {
		return newChange(string(op), usage,
			noArguments, func(s *session) error {
				return s.sendChange(apiPath("ca", string(op)), nil /* query */, &api.CARequest{Now: s.Bool("now")})
			},
			flags...)
	}
	return newGroup("ca", "show or rotate the certificate authority (CA)",
		newQuery("show", "show the CA and its rotation status", noArguments, showCA),
		rotationStep(ops.Rotate, "create a new CA; members renew their certificates once they all trust it"),
		rotationStep(ops.Finish, "stop trusting the old CA once all members have renewed their certificates",
			nowFlag("lagging members; they will have to rejoin")),
	)
}

// showCA prints the current CA and each member's progress in a rotation: the
// newest CA that it trusts, and the one that signed its certificate.
func showCA(s *session) error {
	ca, err := get[api.CAInfo](s, "/v1/ca", nil)
	if err != nil {
		return err
	}

	return printDocument(s, ca, ca.Pin /* id */, func(w screen) {
		w.printf("signing CA: %s, valid until %s\n", ca.Pin, formatTime(ca.Expires))
		switch r := ca.Rotation; {
		case r == nil:
			w.println("no rotation in progress")
		case r.NewCASigns:
			w.printf("the previous CA %s remains trusted until you run: mailraft boundary ca finish\n", r.PreviousPin)
		default:
			w.printf("the new CA %s will take over once all members trust it\n", r.Pin)
		}

		w.println()
		const pinWidth = 13 // leading characters of a pin to show in the table
		t := newTable(w, "member\ttrusts\tsigned by\tnote")
		for _, m := range ca.Members {
			note := ""
			if m.Behind {
				note = "blocking the next step"
			}
			t.addRow(m.Name, truncateText(orDash(m.TrustedCA), pinWidth), truncateText(orDash(m.SigningCA), pinWidth), note)
		}
		t.Flush()
	})
}
