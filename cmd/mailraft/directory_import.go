package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mailraft/admin/api"
	"mailraft/admin/api/addressfile"

	"github.com/urfave/cli/v2"
)

// directoryImportCommand returns "directory import", which updates the
// directory to match a file. It accepts two kinds of file:
//
//   - An address list maintained elsewhere, such as a Postfix table. Each list
//     has a source name, so that a later import of the same list can remove the
//     addresses that are no longer in it.
//   - The JSON output of "directory export", which also contains routes and
//     parameters.
//
// We parse the file locally, and the member works out what to add, change and
// remove.
func directoryImportCommand() *cli.Command {
	return newChange("import FILE|-",
		"add, update and remove addresses or settings to match a file\n"+
			"The file can be a Postfix recipient table (relay_recipient_maps, virtual_mailbox_maps), a virtual alias table, "+
			"/etc/aliases, CSV with the columns address, aliases, database and members, or the output of \"directory export\".\n"+
			"Reimporting a file removes addresses that are no longer in it, but keeps those added manually or by another import. "+
			"An import that would remove more than 5% of its addresses, or move many of them, requires --force.\n"+
			"A file can have up to 200,000 mailboxes and groups, and 500,000 addresses including aliases and group members.\n"+
			"The output of \"directory export\" can also change routes and parameters, so it requires a .json extension or --format json. "+
			"Objects missing from that file are reported; use --prune to remove them.\n"+
			example("mailraft directory import /etc/postfix/relay_recipients --database DB1 --dry-run"),
		oneArgument, importAndReport,
		stringFlag("format", "file `FORMAT`: "+strings.Join(addressfile.Formats(), ", ")+
			" or json; default: detected from the file's name and content"),
		stringFlag("database", "`NAME` of the database for new mailboxes; default: the domain's database"),
		stringFlag("domain", "`DOMAIN` to append to unqualified names, such as those in /etc/aliases"),
		boolFlag("skip-unsupported", "skip unsupported entries, such as commands and addresses in other domains"),
		stringFlag("source",
			"`NAME` that identifies this address list in later imports; default: the file name"),
		boolFlag("prune", "when importing \"directory export\" output, remove objects that are not in the file"),
		confirmFlag("cluster" /* object */, "shortening a time limit will immediately delete or bounce mail"),
		forceFlag("the import would remove or move many addresses, change a copy's address, or overwrite settings made by others"))
}

const ldifUnsupportedHelp = `mailraft does not import LDIF, because the same entry means different things in different directories.
If your recipients are in LDAP, keep Postfix in front of mailraft, or use one of these alternatives:
  Verify recipients with the mailbox server (does not cover aliases): mailraft directory domain set DOMAIN --verify
  Export a virtual alias table (cannot restrict who may send to a group): mailraft directory import virtual`

// importAndReport runs importFile, and tells the member if the file was
// unusable, so that the status reports it. We don't send the error itself,
// since it may quote a file that wasn't meant to be an address list.
func importAndReport(s *session) error {
	err := importFile(s)
	var p *api.Problem
	if errors.As(err, &p) && p.Status == http.StatusUnprocessableEntity {
		return exit{code: exitFailed, err: err} // the member has seen the file, so keep its own account of the failure
	}
	if code := exitCode(err); code == exitConfig || code == exitUsage || errors.As(err, new(*os.PathError)) {
		req := api.ImportRequest{Source: cmp.Or(s.String("source"), filepath.Base(s.argument)), Unreadable: true}
		_, _ = post[api.Change](s, "/v1/import", nil, &req) // always fails
	}
	return err
}

// importFile determines the file's format and imports it, either as an export
// or as an address list.
func importFile(s *session) error {
	name := s.argument
	content, err := readFile(s, name)
	if err != nil {
		return err
	}

	req := api.ImportRequest{
		Source:   s.String("source"),
		Database: s.String("database"),
		Force:    s.Bool("force"),
		Prune:    s.Bool("prune"),
		Confirm:  s.String("confirm"),
	}

	// Importing an export can reroute mail, and whoever maintains an address
	// list must not be able to do that by putting JSON in it. So we never
	// recognize an export by its content. It takes --format json, a .json file
	// name, or standard input without --source, a flag that piped address lists
	// must have.
	format := s.String("format")
	if format == "ldif" || addressfile.IsLDIF(name, content) {
		return exit{exitConfig, fmt.Errorf("%s: %s", name, ldifUnsupportedHelp)}
	}
	isPipedExport := name == "-" && req.Source == ""
	switch {
	case format != "":
	case strings.EqualFold(filepath.Ext(name), ".json"), isPipedExport:
		format = "json"
	default:
		format = addressfile.Detect(name, content)
	}

	if format == "json" {
		if req.Document, err = api.ParseDocument(content); err != nil {
			return exit{exitConfig, fmt.Errorf("%s: %w", name, err)}
		}
		return s.sendChange("/v1/import", nil, &req)
	}

	// An address list needs a source name. Standard input can only lack one
	// here if --format was given.
	if req.Source == "" {
		if name == "-" {
			return usageError("--source NAME is required when reading from standard input")
		}
		req.Source = filepath.Base(name)
	}
	return importAddresses(s, name, format, content, req)
}

// importAddresses imports an address list in another mail system's format. If
// the file has errors, it changes nothing and reports them with their line
// numbers.
func importAddresses(s *session, name, format string, content []byte, req api.ImportRequest) error {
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

	req.Document = file.Document
	req.Skipped = file.SkippedAddresses
	// A recipient table lists every valid address in its domains, unlike an
	// alias table, so relay domains can use it to reject all others.
	req.ListsRecipients = format == addressfile.Recipients
	// The parser has skipped unsupported entries, but only the member knows
	// which addresses are in other domains.
	req.SkipForeign = s.Bool("skip-unsupported")
	if len(file.Problems) == 0 {
		return addLineNumbers(name, file, s.sendChange("/v1/import", nil, &req))
	}

	// The import has already failed, but do a dry run of the valid entries so
	// that we can also report the errors only the cluster can detect. Avoid
	// sendChange, which would print the result. Leave out objections that
	// --force would override, since they aren't errors in the file.
	req.ChangeRequest = api.ChangeRequest{DryRun: true, Reason: s.String("reason"), By: currentUser()}
	hasEntries := len(req.Document.Mailboxes)+len(req.Document.Groups) > 0
	var p *api.Problem
	if hasEntries && errors.As(s.client.Post(s.ctx, "/v1/import", nil, req, new(api.Change)), &p) && !p.Forceable {
		file.Problems = append(file.Problems, locateProblems(file, p)...)
	}
	return exit{exitConfig, newFileError(name, "no changes made:", file.Problems)}
}

// addLineNumbers rewrites an API error about specific objects so that it points
// to their lines in file. Other errors, including nil, are returned unchanged.
//
// A rewritten error exits with exitFailed, because the file was parsed and only
// conflicts with the cluster's state. exitConfig is for files that are rejected
// locally.
func addLineNumbers(name string, file *addressfile.File, err error) error {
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

// locateProblems maps each object rejected in p to its line in file.
func locateProblems(file *addressfile.File, p *api.Problem) (problems []addressfile.Problem) {
	for _, object := range p.Objects {
		problems = append(problems, addressfile.Problem{Line: file.Line(object.Kind, object.Name), Text: object.Text})
	}
	return problems
}

// newFileError returns a multiline error: the file's name and result, such as
// "no changes made:", followed by one line per problem.
func newFileError(name, result string, problems []addressfile.Problem) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", name, result)
	for _, p := range problems {
		fmt.Fprintf(&b, "\n  %v", p)
	}
	return errors.New(b.String())
}

// readFile reads the named file, or standard input if name is "-".
func readFile(s *session, name string) ([]byte, error) {
	if name == "-" {
		return io.ReadAll(s.App.Reader)
	}
	return os.ReadFile(name)
}
