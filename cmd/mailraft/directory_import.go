package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/api/addressfile"

	"github.com/urfave/cli/v2"
)

// directoryImportCommand keeps the directory in step with a list of addresses that is maintained elsewhere, such as a
// table of Postfix. The command parses the file, and the member decides what to add, change and remove.
func directoryImportCommand() *cli.Command {
	return newChange("import FILE|-",
		"add, update and remove addresses or settings to match a file\n"+
			"The file can be a Postfix recipient table (relay_recipient_maps, virtual_mailbox_maps), a virtual alias table, "+
			"/etc/aliases, CSV with the columns address, aliases, database and members, or the output of \"directory export\".\n"+
			"Reimporting a file removes addresses that are no longer in it, but keeps those added manually or by another import. "+
			"An import that would remove more than 5% of its addresses, or move many of them, requires --force.\n"+
			"The output of \"directory export\" can also change routes and parameters, so it requires a .json extension or --format json. "+
			"Objects missing from that file are reported; use --prune to remove them.\n"+
			example("mailraft directory import /etc/postfix/relay_recipients --database DB1 --dry-run"),
		oneArgument, importFile,
		stringFlag("format", "file `FORMAT`: "+strings.Join(addressfile.Formats(), ", ")+
			" or json; default: detected from the file's name and content"),
		stringFlag("database", "`NAME` of the database for new mailboxes; default: the domain's database"),
		stringFlag("domain", "`DOMAIN` to append to unqualified names, such as those in /etc/aliases"),
		boolFlag("skip-unsupported", "skip unsupported entries, such as commands and addresses in other domains"),
		stringFlag("source",
			"`NAME` that identifies this address list in later imports; default: the file name"),
		boolFlag("prune", "when importing \"directory export\" output, remove objects that are not in the file"),
		confirmFlag("cluster", "shortening a time limit will immediately delete or bounce mail"),
		forceFlag("the import would remove or move many addresses, change a copy's address, or overwrite settings made by others"))
}

const noLDIF = `mailraft does not import LDIF, because the same entry means different things in different directories.
If your recipients are in LDAP, keep Postfix in front of mailraft, or use one of these alternatives:
  Verify recipients with the mailbox server (does not cover aliases): mailraft directory domain set DOMAIN --verify
  Export a virtual alias table (cannot restrict who may send to a group): mailraft directory import virtual`

func importFile(s *session) error {
	name := s.argument
	content, err := readFile(s, name)
	if err != nil {
		return err
	}

	order := api.ImportOrder{
		Source:   s.String("source"),
		Database: s.String("database"),
		Force:    s.Bool("force"),
		Prune:    s.Bool("prune"),
		Consent:  s.String("confirm"),
	}

	// An export can change where mail goes, and the author of a list of addresses must not do that. So the content never
	// makes a file an export; only the command line does. A list on standard input always needs --source.
	format := s.String("format")
	if format == "ldif" || addressfile.IsLDIF(name, content) {
		return exit{exitConfig, fmt.Errorf("%s: %s", name, noLDIF)}
	}
	isPipedExport := name == "-" && order.Source == ""
	switch {
	case format != "":
	case strings.EqualFold(filepath.Ext(name), ".json"), isPipedExport:
		format = "json"
	default:
		format = addressfile.Detect(name, content)
	}

	if format == "json" {
		if order.Document, err = parseDocument(name, content); err != nil {
			return err
		}
		return s.sendChange("/v1/import", nil, &order)
	}

	if order.Source == "" {
		if name == "-" {
			return usageError("--source NAME is required when reading from standard input")
		}
		order.Source = filepath.Base(name)
	}
	return importAddresses(s, name, format, content, order)
}

// importAddresses imports a file of another mail system. If the file has problems, it changes nothing, and lists them
// with their lines.
func importAddresses(s *session, name, format string, content []byte, order api.ImportOrder) error {
	if !slices.Contains(addressfile.Formats(), format) {
		return usageError("%s: cannot determine the file format; use --format with one of %s",
			name, strings.Join(addressfile.Formats(), ", "))
	}

	file := addressfile.Parse(content, addressfile.Options{
		Format: format,
		Domain: s.String("domain"),
		Skip:   s.Bool("skip-unsupported"),
	})

	for _, p := range file.Skipped {
		s.printWarnings(fmt.Sprintf("%s: %v; skipped", name, p))
	}
	for _, p := range file.Warnings {
		s.printWarnings(fmt.Sprintf("%s: %v", name, p))
	}

	order.Document = file.Document
	order.ListsRecipients = format == addressfile.Recipients
	order.SkipForeign = s.Bool("skip-unsupported")
	if len(file.Problems) == 0 {
		return explainProblems(name, file, s.sendChange("/v1/import", nil, &order))
	}

	// The rest of the file may have more problems, which only the boundary can find.
	order.Order = api.Order{DryRun: true, Reason: s.String("reason"), By: currentUser()}
	err := s.client.Post(s.ctx, "/v1/import", nil, order, new(api.Change))
	var p *api.Problem
	if errors.As(err, &p) && !p.Forceable {
		file.Problems = append(file.Problems, locateProblems(file, p)...)
	}
	return exit{exitConfig, newFileError(name, "no changes made:", file.Problems)}
}

// explainProblems adds the lines of the file to an error of the boundary.
func explainProblems(name string, file *addressfile.File, err error) error {
	var p *api.Problem
	if !errors.As(err, &p) || len(p.Objects) == 0 {
		return err
	}
	result := "no changes made:"
	if p.Forceable {
		result = "no changes made; to import the file anyway, use --force:"
	}
	return newFileError(name, result, locateProblems(file, p))
}

// locateProblems finds the line of the file for each object that the boundary has rejected.
func locateProblems(file *addressfile.File, p *api.Problem) (problems []addressfile.Problem) {
	for _, object := range p.Objects {
		problems = append(problems, addressfile.Problem{Line: file.Line(object.Kind, object.Name), Text: object.Text})
	}
	return problems
}

func newFileError(name, result string, problems []addressfile.Problem) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", name, result)
	for _, p := range problems {
		fmt.Fprintf(&b, "\n  %v", p)
	}
	return errors.New(b.String())
}

// readFile reads a file, or standard input if its name is "-".
func readFile(s *session, name string) ([]byte, error) {
	if name == "-" {
		return io.ReadAll(s.App.Reader)
	}
	return os.ReadFile(name)
}
