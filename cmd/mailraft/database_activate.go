package main

import (
	"fmt"

	"mailraft/admin/api"
	"mailraft/internal/mail/ops"
)

// activateCopy implements "database activate", a manual switchover or failover.
//
// With --away-from or --back-to, the command moves all of a server's databases
// instead, for example for maintenance.
func activateCopy(s *session) error {
	away, back := s.String("away-from"), s.String("back-to")
	switch {
	case away != "" && back != "":
		return usageError("--away-from and --back-to cannot be used together")
	case away != "":
		return changeMailboxServer(s, away, ops.Vacate)
	case back != "":
		return changeMailboxServer(s, back, ops.Return)
	case s.NArg() == 0 || s.String("copy") == "":
		return usageError("specify a database and --copy, or use --away-from or --back-to")
	}

	req := api.ActivateRequest{Copy: s.String("copy"), Force: s.Bool("force")}
	var err error
	if req.DataThrough, err = s.parseMoment("data-through"); err != nil {
		return err
	}

	a, err := post[api.Activation](s, apiPath("databases", s.argument, "activate"), nil, &req)
	if err != nil {
		return err
	}
	s.printWarnings(a.Warnings...)
	return printDocument(s, a, a.Request, func(w screen) { printActivation(w, &a) })
}

// changeMailboxServer applies op to all databases on the mailbox server host,
// and prints the result.
//
// It returns an error if any database was skipped, so that a script won't shut
// down a server that's still in use.
func changeMailboxServer(s *session, host string, op ops.Op) error {
	if s.NArg() > 0 || s.String("copy") != "" {
		return usageError("specifying a host selects all of its databases; omit the database and --copy")
	}
	if s.IsSet("data-through") {
		return usageError("--data-through applies to a single copy; specify a database and --copy")
	}
	c, err := s.sendChangeAllowingSkips(apiPath("mailbox-hosts", host, string(op)), nil, &api.HostRequest{Force: s.Bool("force")})
	if err != nil {
		return err
	}
	for _, item := range c.Items {
		if item.Action == ops.Skip {
			return fmt.Errorf("database %s %s", item.Name, item.Reason)
		}
	}
	return nil
}

// printActivation describes the outcome of "database activate".
func printActivation(w screen, a *api.Activation) {
	switch {
	case a.CancelsFailback && a.DryRun:
		w.printf("dry run: copy %s of %s is already active and the failback would be canceled\n", a.Copy, a.Database)
		return
	case a.CancelsFailback:
		w.printf("%s: copy %s is already active and the failback is canceled\n", a.Database, a.Copy)
		return
	}

	w.printf("%s: copy %s (activation %d) replaces copy %s (activation %d)\n",
		a.Database, a.Copy, a.Activation, orDash(a.From), a.FromActivation)
	w.printf("mail delivered from %s to %s will be resubmitted: %s\n",
		formatTime(a.Start), formatTime(a.End), localizeTimes(a.StartReason))
	if !a.DryRun {
		printRequestAdded(w, a.Request)
		return
	}
	if a.Plan != nil {
		w.println()
		printEstimate(w, a.Plan)
	}
	w.println("dry run: no copy activated")
}
