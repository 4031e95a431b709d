package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"mailraft/internal/system"
	"mailraft/mailhost/configfile"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/sshlink"

	"github.com/dustin/go-humanize/english"
)

// After a failover, users depend on the other server having the same
// configuration. This file implements "mailraft host compare", which lists
// every difference between the two servers (found by package drift) with both
// values. The admin can accept an intentional difference, which is then ignored
// until one of its values changes.
//
// The values are only shown to root, because they must not be disclosed to the
// members. "mailraft status" just names the first few differences.

const notComparedNote = `
Not compared: passwords, aliases and other data in SQL or LDAP, and Dovecot's query files.
You need to keep these in sync yourself. To test an account: mailraft host compare --try USER
`

const mixedVersionsNote = `
The servers run different versions of Dovecot, so its settings other than the authentication
mechanisms are not compared. See docs/pair/debian-13.md for how to check passwords and paths.
`

// comparison is the JSON output of Compare.
type comparison struct {
	Peer        string             `json:"peer"`
	Differences []drift.Difference `json:"differences"`
	Unverified  []string           `json:"unverified,omitempty"` // paths that weren't compared because they're symlinks
	// MixedVersions is set if most of Dovecot's settings weren't compared,
	// because the servers run different versions.
	MixedVersions bool `json:"mixed_versions,omitempty"`
}

// Compare prints the configuration differences between the two servers, after
// accepting those selected by o.Accept or o.AcceptAll. It returns an error if
// any unaccepted differences remain.
//
// If o.TryUser is set, Compare tests that account instead, and returns an error
// unless it works the same way on both servers.
func Compare(ctx context.Context, o Options) error {
	switch {
	case o.TryUser == "":
		return runOnHost(ctx, o, (*host).compare)
	case o.AcceptAll || len(o.Accept) > 0 || o.PrintJSON != nil:
		return UsageError{errors.New("--try cannot be combined with --accept, --accept-all or -o json")}
	}
	return runOnHost(ctx, o, (*host).tryAccount)
}

// tryAccount tests one account on both servers and prints the results side by
// side. The steps include logging in, checking the address over LMTP and
// reading the quota. Unlike compare, it works before the installation is
// finished, so it finds the other server in h.saved rather than with
// h.DriftPeer.
func (h *host) tryAccount() error {
	if len(h.saved.Servers) != 2 {
		return errors.New(`no second server is configured; run "mailraft host init" or "mailraft host connect"`)
	}
	peer := drift.Peer{Addr: h.saved.Servers.Peer().Addr}

	// We reach the other server over an SSH link, which is configured with a
	// secret and the doveadm port, and works out its own port from that. Both
	// normally come from Dovecot's settings. Until "host connect" has run on
	// the first server, they're only in the saved pairing.
	readLink := hostconfig.ReadLink
	if pairing := h.saved.Pairing; pairing != nil {
		readLink = func(context.Context) (sshlink.Config, error) {
			return sshlink.Config{Port: sshlink.Port{Number: pairing.DoveadmPort}, Secret: pairing.Secret}, nil
		}
	}

	password, err := h.ReadPassword()
	if err != nil {
		return fmt.Errorf("cannot read password: %w", err)
	}
	account := drift.Account{User: h.TryUser, Password: password}
	own, other, err := drift.NewServer(readLink, system.Path(hostconfig.AcceptedFile)).TryAccount(h.ctx, peer, account)
	if err != nil {
		return fmt.Errorf("cannot test the account: %w", err)
	}

	if failedSteps := h.printOutcomes(own, other); len(failedSteps) > 0 {
		return fmt.Errorf("these steps failed or differ between the servers: %s; check the mail logs, and do not move any users yet",
			strings.Join(failedSteps, ", "))
	}
	h.printf("\n%s works the same on both servers.\n", h.TryUser)
	return nil
}

// printOutcomes prints a table of both servers' results, followed by any
// errors. own and other must list the same steps in the same order. It returns
// the steps that failed, or whose text differs between the servers.
func (h *host) printOutcomes(own, other []drift.Outcome) (failedSteps []string) {
	peer, table := h.saved.Servers.Peer().Addr, h.newTable()
	var failures string
	describe := func(o drift.Outcome, place string) string {
		if o.Works {
			return o.Text
		}
		failures += fmt.Sprintf("\n%s %s: %s", o.Step, place, o.Text)
		return "FAILED"
	}

	fmt.Fprintf(table, "STEP\tHERE\tON %s\n", peer)
	for i, here := range own {
		fmt.Fprintf(table, "%s\t%s\t%s\n", here.Step, describe(here, "here"), describe(other[i], "on "+peer))
		if !here.Works || here != other[i] {
			failedSteps = append(failedSteps, here.Step)
		}
	}
	table.Flush()

	if failures != "" {
		h.println(failures)
	}
	return failedSteps
}

// newDriftServer returns the drift.Server that compares this server with the
// other one. It fails unless the cluster's status lists a pair that includes
// this host. Call it before h.DriftPeer, which identifies the other server
// using the h.Servers loaded here.
func (h *host) newDriftServer() (*drift.Server, error) {
	if h.loadPlacement(); len(h.Servers) != 2 || !h.HasOwnCopy {
		return nil, errors.New("no database has one copy on this host and one on another member's host")
	}
	return drift.NewServer(hostconfig.ReadLink, system.Path(hostconfig.AcceptedFile)), nil
}

// compare implements Compare when no account is being tested. It lists the
// differences in settings and in files, including those already accepted.
func (h *host) compare() error {
	server, err := h.newDriftServer()
	if err != nil {
		return err
	}
	differences, mixedVersions, err := server.ListDifferences(h.ctx, h.DriftPeer())
	if err != nil {
		return fmt.Errorf("cannot compare the servers: %w", err)
	}

	// An unreadable file must not keep the admin from seeing or accepting other differences.
	files, unverified, filesErr := server.CompareFiles(h.ctx, h.DriftPeer())
	if filesErr != nil {
		filesErr = fmt.Errorf("cannot compare files: %w", filesErr)
	}
	for _, d := range files {
		differences = append(differences, d.Difference)
	}
	if err := h.acceptDifferences(server, differences); err != nil {
		return errors.Join(err, filesErr)
	}

	// The mailraft-host service runs the same comparison for "mailraft status".
	// Make it do so now, so that the status is up to date. Ignore errors, since
	// a stopped service is reported separately.
	_ = h.runProgram("systemctl", "reload", hostconfig.Service)

	c := comparison{Peer: h.Servers.Peer().Addr, Unverified: unverified, MixedVersions: mixedVersions}
	c.Differences = append([]drift.Difference{}, differences...) // never null in JSON
	if err := h.report(c, func() { h.printComparison(c, len(files) > 0, filesErr) }); err != nil {
		return err
	}

	unaccepted := slices.DeleteFunc(differences, func(d drift.Difference) bool { return d.IsAccepted })
	if len(unaccepted) > 0 {
		err = fmt.Errorf("found %s; make the servers match, or run: mailraft host compare --accept NAME",
			english.Plural(len(unaccepted), "unaccepted difference", "" /* plural */))
	}
	// One setting must differ: each Postfix should fall back to the other
	// server's member. Copying main.cf between the servers breaks that.
	if fallbackErr := postfix.CheckFallback(h.ctx, h.Servers.Self().Addr); fallbackErr != nil {
		err = errors.Join(err, fmt.Errorf("%w; run: mailraft host connect", fallbackErr))
	}
	return errors.Join(err, filesErr)
}

// printComparison prints c for people. filesErr is the error from comparing the
// files, if any.
func (h *host) printComparison(c comparison, filesDiffer bool, filesErr error) {
	switch {
	case len(c.Differences) > 0:
		h.printDifferences(c.Differences)
	case c.MixedVersions:
		h.println("Postfix settings, users, quotas and certificate names match.")
	default:
		h.println("Postfix and Dovecot settings, users, quotas and certificate names match.")
	}
	switch {
	case filesDiffer:
		h.println("\nTo copy files, run this on the server that is out of date: mailraft host pull-config")
	case filesErr == nil && len(c.Unverified) == 0:
		h.println("Maps, password files, global Sieve scripts, filter configuration and DKIM keys match.")
	}
	h.printUnverified(c.Unverified)
	if c.MixedVersions {
		h.printf(mixedVersionsNote)
	}
	h.printf(notComparedNote)
}

func (h *host) printUnverified(paths []string) {
	if len(paths) > 0 {
		h.printf("Not verified, because symlinks aren't followed: %s\n"+
			"To compare these files, add their real paths to %s on both servers, and exclude the paths above with !PATH.\n",
			strings.Join(paths, ", "), configfile.PathsFile)
	}
}

// acceptDifferences tells both servers to ignore the differences selected by
// --accept or --accept-all. It also sets their IsAccepted field in place.
func (h *host) acceptDifferences(server *drift.Server, differences []drift.Difference) error {
	for _, name := range h.Accept {
		if !slices.ContainsFunc(differences, func(d drift.Difference) bool { return d.Name == name }) {
			return UsageError{fmt.Errorf(`unknown difference %q; run "mailraft host compare" to list them`, name)}
		}
	}

	var chosen []drift.Difference
	for i, d := range differences {
		if h.AcceptAll || slices.Contains(h.Accept, d.Name) {
			differences[i].IsAccepted = true
			chosen = append(chosen, d)
		}
	}

	if len(chosen) == 0 {
		return nil
	}
	return server.Accept(h.ctx, h.DriftPeer(), chosen)
}

func (h *host) newTable() *tabwriter.Writer {
	const tabWidth, padding = 8, 2
	return tabwriter.NewWriter(h.Screen, 0, tabWidth, padding, ' ', 0)
}

func (h *host) printDifferences(differences []drift.Difference) {
	table := h.newTable()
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
