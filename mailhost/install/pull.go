package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"mailraft/internal/phrase"
	"mailraft/internal/system"
	"mailraft/mailhost/configfile"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/hostconfig"

	"github.com/dustin/go-humanize/english"
)

// PullConfig implements "mailraft host pull-config". It copies the files that
// differ, such as Postfix maps and DKIM keys, from the other server to this
// one, once the admin has confirmed the list. Replaced files are backed up. If
// paths are given, it only considers those files and directories.
func PullConfig(ctx context.Context, o Options, paths []string) error {
	return runOnHost(ctx, o, func(h *host) error { return h.pullConfig(paths) })
}

// pullConfig implements [PullConfig].
func (h *host) pullConfig(paths []string) error {
	comparer, err := h.newDriftServer()
	if err != nil {
		return err
	}
	peer := h.DriftPeer()
	differences, unverified, err := comparer.CompareFiles(h.ctx, peer)
	if err != nil {
		return fmt.Errorf("cannot compare files: %w", err)
	}

	h.printSettingsToEdit(comparer)
	h.printUnverified(unverified)
	h.printf("Source: %s\nTarget: %s (this server)\n\n", peer.Addr, h.Servers.Self().Addr)
	chosen, err := h.chooseFiles(differences, paths)
	if err := cmp.Or(err, checkDKIMComplete(differences, chosen, unverified)); err != nil {
		return err
	}
	switch {
	case len(chosen) == 0:
		h.println("No files to copy.")
		return nil
	case h.IsDryRun:
		return h.endDryRun()
	}

	// Passing the other server's address to --confirm skips the prompt.
	summary := english.Plural(len(chosen), "file", "") + " from " + peer.Addr
	if !slices.Contains(h.Confirmations, peer.Addr) && !h.Confirm("Copy "+summary+"?") {
		return errors.New("nothing was copied; to confirm, answer yes or add --confirm " + peer.Addr)
	}
	backup, err := comparer.PullFiles(h.ctx, peer, chosen, system.Path(hostconfig.BackupDir))
	if err != nil {
		return err
	}

	h.printf("Copied %s. Any replaced files are in %s.\n", summary, backup)
	// Reloading makes the watchdog run its checks now, so that "mailraft
	// status" stops warning about differing files. If it fails, that just takes
	// longer.
	_ = h.runProgram("systemctl", "reload", hostconfig.Service)
	return nil
}

// printSettingsToEdit lists the differences in settings, which copying files
// won't fix. It leaves out those that the admin has accepted as intentional. An
// error isn't fatal, because its cause may be the very file that we're about to
// copy.
func (h *host) printSettingsToEdit(comparer *drift.Server) {
	differences, mixedVersions, err := comparer.ListDifferences(h.ctx, h.DriftPeer())
	if err != nil {
		h.printf("WARNING: cannot compare settings: %v\n\n", err)
	}
	if mixedVersions {
		h.printf("Dovecot settings are not compared, because the servers run different versions.\n\n")
	}

	differences = slices.DeleteFunc(differences, func(d drift.Difference) bool { return d.IsAccepted })
	if len(differences) > 0 {
		h.println("main.cf, master.cf, Dovecot settings and databases are never copied. Review these differences manually:")
		h.printDifferences(differences)
		h.println()
	}
}

// chooseFiles prints what will happen to each differing file, and returns those
// to copy. If args isn't empty, only files at or under those paths are
// considered, and each path must match at least one difference.
func (h *host) chooseFiles(differences []drift.FileDifference, args []string) (chosen []drift.FileDifference, err error) {
	var paths []string
	for _, arg := range args {
		name, err := filepath.Abs(arg)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(differences, func(d drift.FileDifference) bool { return configfile.Matches(name, d.Name) }) {
			return nil, UsageError{fmt.Errorf(`%s is identical or is not a compared file; see "mailraft host compare"`, name)}
		}
		paths = append(paths, name)
	}

	for _, d := range differences {
		if len(paths) > 0 && !slices.ContainsFunc(paths, func(name string) bool { return configfile.Matches(name, d.Name) }) {
			continue
		}
		if reason := skipReason(d, slices.Contains(paths, d.Name)); reason != "" {
			h.printf("skip     %s (%s)\n", d.Name, reason)
			continue
		}

		chosen = append(chosen, d)
		switch {
		case d.OwnState == configfile.Missing:
			h.printf("create   %s\n", d.Name)
		case d.OtherState == configfile.PackageDefault:
			h.printf("replace  %s (WARNING: reverts your changes to the package default)\n", d.Name)
		default:
			h.printf("replace  %s\n", d.Name)
		}
	}
	return chosen, nil
}

// checkDKIMComplete returns an error if copying only the chosen files could
// separate a DKIM key from its selector, which would invalidate every signature.
// We can't tell which settings belong to which key, so they all go together.
func checkDKIMComplete(differences, chosen []drift.FileDifference, unverified []string) error {
	changesSigning := slices.ContainsFunc(chosen, func(d drift.FileDifference) bool {
		isNewKey := d.IsSecret && d.OwnState == configfile.Missing // harmless until the settings name it
		return d.IsDKIM && !isNewKey
	})
	if !changesSigning {
		return nil
	}
	if i := slices.IndexFunc(unverified, configfile.IsDKIMPath); i >= 0 {
		return fmt.Errorf("nothing was copied, because DKIM settings differ and %s is not verified (see above)", unverified[i])
	}

	var all, left []string
	var hasKey bool
	for _, d := range differences {
		isOnSource := d.OtherState != configfile.Missing && d.OtherState != configfile.OutOfScope
		if !d.IsDKIM || d.IsAccepted || !isOnSource {
			continue
		}
		all, hasKey = append(all, d.Name), hasKey || d.IsSecret
		if !slices.Contains(chosen, d) {
			left = append(left, d.Name)
		}
	}
	if !hasKey || len(left) == 0 {
		return nil
	}
	return fmt.Errorf(`nothing was copied, because DKIM keys and their settings must be copied together, and %s would be left out; `+
		`if that is meant to differ, use "mailraft host compare --accept PATH"; otherwise run: %s`,
		strings.Join(left, ", "), phrase.ShellCommand("mailraft host pull-config", all...))
}

// skipReason explains why a file must not be copied, or returns "" if it may
// be. isNamed means that the admin gave its exact path, rather than a parent
// directory.
func skipReason(d drift.FileDifference, isNamed bool) string {
	either := func(state configfile.State) bool { return d.OwnState == state || d.OtherState == state }
	switch {
	case d.IsAccepted:
		return "accepted difference"
	case either(configfile.OutOfScope):
		return "compared on only one server; add it to " + configfile.PathsFile + " on both"
	case either(configfile.Special), either(configfile.Certificate):
		return "symlink, special file or certificate"
	case d.HasOurRules:
		return "also holds mailraft's rules for this server; edit it by hand"
	case d.OtherState == configfile.Missing:
		return "only exists here; files are never deleted"
	case d.IsSecret && d.OwnState != configfile.Missing && !isNamed:
		return "holds passwords or a key; name it to overwrite it"
	}
	return ""
}
