package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"text/tabwriter"

	"mailraft/internal/system"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/site"

	"github.com/dustin/go-humanize/english"
)

// "mailraft status" names only the first differences between the two servers, because the members must not learn their values.
// This file has the command that shows them all to root, and accepts those that are wanted.

const notCompared = `
Not compared: passwords, aliases and all other contents of SQL, LDAP and map files, the files with their queries,
DKIM keys, and filters. Keep these equal yourself.
`

const notComparable = `
The servers have different versions of Dovecot, so its settings are not compared. Of the quotas, only the sizes
from the user database are. docs/debian-13.md shows how to check passwords and paths.
`

// Compare shows the differences between the two servers. It returns an error if one of them is not accepted.
func Compare(ctx context.Context, o Options) error { return runOnHost(ctx, o, (*host).compare) }

func (h *host) compare() error {
	if h.findDatabase(); len(h.Servers) != 2 || !h.HasOwnCopy {
		return errors.New("no database has one copy on this host and one on that of another member")
	}

	server := drift.NewServer(site.ReadLink, system.Path(site.AcceptedFile))
	differences, isMixed, err := server.ListDifferences(h.ctx, h.DescribePeer())
	if err != nil {
		return fmt.Errorf("cannot compare the servers: %w", err)
	}
	if err := h.acceptDifferences(server, differences); err != nil {
		return err
	}

	// The service compares at once, so that "mailraft status" follows. If it is stopped, that is a finding of its own.
	_ = h.runProgram("systemctl", "reload", site.Service)

	switch {
	case len(differences) > 0:
		h.printDifferences(differences)
	case isMixed:
		h.println("The servers have the same settings of Postfix, users, quotas, and names in their certificates.")
	default:
		h.println("The servers have the same settings of Postfix and Dovecot, users, quotas, and names in their certificates.")
	}
	if isMixed {
		h.printf(notComparable)
	}
	h.printf(notCompared)

	open := slices.DeleteFunc(differences, func(d drift.Difference) bool { return d.IsAccepted })
	if len(open) > 0 {
		return fmt.Errorf("the servers have %s; make them equal, or run: mailraft host compare --accept NAME",
			english.Plural(len(open), "unaccepted difference", ""))
	}
	return nil
}

// acceptDifferences accepts the differences that the options name, and marks them in the list.
func (h *host) acceptDifferences(server *drift.Server, differences []drift.Difference) error {
	for _, name := range h.Accept {
		if !slices.ContainsFunc(differences, func(d drift.Difference) bool { return d.Name == name }) {
			return UsageError{fmt.Errorf(`no difference is called %q; "mailraft host compare" shows the names`, name)}
		}
	}

	var chosen []drift.Difference
	for i, d := range differences {
		if h.AcceptsAll || slices.Contains(h.Accept, d.Name) {
			differences[i].IsAccepted = true
			chosen = append(chosen, d)
		}
	}

	if len(chosen) == 0 {
		return nil
	}
	return server.Accept(h.ctx, h.DescribePeer(), chosen)
}

func (h *host) printDifferences(differences []drift.Difference) {
	const tabWidth, padding = 8, 2
	table := tabwriter.NewWriter(h.Screen, 0, tabWidth, padding, ' ', 0)
	fmt.Fprintf(table, "NAME\tHERE\tON %s\tACCEPTED\n", h.Servers.Peer().Addr)
	for _, d := range differences {
		accepted := "no"
		if d.IsAccepted {
			accepted = "yes"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", d.Name, d.Own, d.Other, accepted)
	}
	table.Flush()
}
