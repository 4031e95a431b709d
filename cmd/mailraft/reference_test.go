package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

// docs/reference/commands.md lists all commands. The manual page has the same introduction, and describes them with all flags.
func TestCommandsDocument(t *testing.T) {
	const mark = "<!-- made by go test ./cmd/mailraft -run TestCommandsDocument -rewrite -->\n"
	page, err := os.ReadFile("../../docs/reference/commands.md")
	if err != nil {
		t.Fatal(err)
	}
	head, _, ok := strings.Cut(string(page), mark)
	if !ok {
		t.Fatalf("docs/reference/commands.md has no line %s", mark)
	}
	for path, body := range map[string]string{
		"../../docs/reference/commands.md": tabulateCommands(listCommands()),
		"packaging/manual.md":    describeCommands(listCommands()),
	} {
		intro := head
		if path == "packaging/manual.md" {
			_, intro, _ = strings.Cut(head, "\n## Conventions\n")
			intro = "## Conventions\n" + intro
		}
		text := intro + mark + blankLines.ReplaceAllString(body, "\n\n")
		switch old, _ := os.ReadFile(path); {
		case text == string(old):
		case !*rewrite:
			t.Errorf("%s is out of date: go test ./cmd/mailraft -run TestCommandsDocument -rewrite", path)
		default:
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// tabulateCommands returns a row with the subcommands of each command, and the names of the filters.
func tabulateCommands(all []*cli.Command) string {
	var b strings.Builder
	b.WriteString("\n## All commands\n\n| Command | Purpose | Subcommands |\n|---|---|---|\n")
	for _, c := range all {
		var names []string
		visitCommands(c.Subcommands, "", func(name string, sub *cli.Command) {
			if !sub.Hidden && len(sub.Subcommands) == 0 {
				names = append(names, "`"+name+"`")
			}
		})
		if !c.Hidden {
			fmt.Fprintf(&b, "| `%s` | %s | %s |\n", c.Name, c.Usage, strings.Join(names, ", "))
		}
	}

	var filters []string
	for _, f := range filterFlags() {
		filters = append(filters, "`--"+f.Names()[0]+"`")
	}
	fmt.Fprintf(&b, "\n## Filters\n\nA message must match all that you give: %s. `mailraft message list --help` describes them.\n",
		strings.Join(filters, ", "))
	return b.String()
}

func describeEverydayCommands() string {
	text := "\n## Everyday commands\n\n| Command | Use it to |\n|---|---|\n"
	for _, c := range everydayCommands {
		text += fmt.Sprintf("| `%s` | %s |\n", c.name, c.purpose)
	}
	return text
}

var blankLines = regexp.MustCompile(`\n{3,}`)

func describeCommands(all []*cli.Command) string {
	var b strings.Builder
	seen := map[string]string{}
	b.WriteString(describeEverydayCommands())
	for i, c := range all {
		if i == 0 || c.Category != all[i-1].Category {
			fmt.Fprintf(&b, "\n## %s\n", c.Category)
		}
		if c.Hidden {
			continue
		}
		fmt.Fprintf(&b, "\n### mailraft %s\n", c.Name)
		if len(c.Subcommands) > 0 {
			fmt.Fprintf(&b, "\n%s.%s\n", capitalize(c.Usage), describeDetails(c.Description))
		}
		describeCommand(&b, c, c.Name, seen)
	}
	b.WriteString("\n## Commands for scripts and tests\n\nThe help does not list these commands.\n")
	visitCommands(all, "", func(name string, c *cli.Command) {
		if c.Hidden {
			describeCommand(&b, c, name, seen)
		}
	})
	b.WriteString("\n## Shared flags\n")
	for _, x := range []struct {
		category, note string
		flags          []cli.Flag
	}{
		{flagsFilter, "These flags select messages. A message must match all of them.", filterFlags()},
		{flagsChange, "All commands that change the boundary have these flags.", changeFlags()},
		{flagsConnection, "All commands that need a running member have these flags.", connectionFlags()},
		{flagsMember, "Commands that work on the configuration or the data directory of a member on this host have this flag. It is not needed with a package.", []cli.Flag{configFlag()}},
		{flagsOutput, "Some commands support only `table` and `json`. `id` prints one id per line, for use with other commands.", []cli.Flag{outputFlag()}},
	} {
		fmt.Fprintf(&b, "\n### %s\n\n%s\n\n%s", x.category, x.note, describeFlags(x.flags))
	}
	return b.String()
}

// describeCommand describes a command, unless it only has subcommands, and all its
// subcommands. seen maps descriptions of flags to the first command that has them.
func describeCommand(b *strings.Builder, c *cli.Command, name string, seen map[string]string) {
	if len(c.Subcommands) == 0 || c.Action != nil {
		usage := name
		var own []cli.Flag
		for _, f := range c.Flags {
			required := f.(cli.RequiredFlag).IsRequired()
			if required {
				usage += " " + flagText(f)
			}
			text, _ := f.(*cli.StringFlag)
			isObvious := required && text != nil && text.TakesFile // such as --config FILE
			if f.(cli.CategorizableFlag).GetCategory() == "" && f.(cli.VisibleFlag).IsVisible() && !isObvious {
				own = append(own, f)
			}
		}
		if findFlag(c.Flags, "reason-match") != nil {
			usage += " [FILTER…]"
		}
		b.WriteString("\n")
		if usage = strings.TrimSpace(usage + " " + c.ArgsUsage); usage != c.Name || c.Hidden {
			fmt.Fprintf(b, "**`%s`**<br>", usage)
		}
		if len(c.Subcommands) == 0 {
			fmt.Fprintf(b, "%s.%s\n\n", capitalize(c.Usage), describeDetails(c.Description))
		}
		flags := describeFlags(own)
		if first := seen[flags]; first != "" && len(own) > 1 {
			flags = fmt.Sprintf("- the flags of `%s`\n", first)
		}
		seen[flags] = name
		b.WriteString(flags)
	}
	for _, sub := range c.Subcommands {
		if !sub.Hidden {
			describeCommand(b, sub, name+" "+sub.Name, seen)
		}
	}
}

// describeDetails returns the text of a description, and its example as code.
func describeDetails(description string) string {
	text, code, ok := strings.Cut(description, "Example:\n  ")
	if text = strings.Join(strings.Fields(text), " "); text != "" {
		text = " " + text
	}
	if ok {
		text += "\n\n    " + code
	}
	return text
}

func describeFlags(flags []cli.Flag) string {
	var b strings.Builder
	for _, f := range flags {
		d := f.(cli.DocGenerationFlag)
		standard := ""
		if text := strings.Trim(d.GetDefaultText(), `"`); !slices.Contains([]string{"", "0", "false"}, text) {
			standard = "; default: `" + text + "`"
		}
		fmt.Fprintf(&b, "- `%s`: %s%s\n", flagText(f), d.GetUsage(), standard)
	}
	return b.String()
}

var placeholder = regexp.MustCompile("`([^`]+)`")

// flagText returns a flag with its value, such as "--limit N".
func flagText(f cli.Flag) string {
	text := "--" + f.Names()[0]
	if m := placeholder.FindStringSubmatch(f.(cli.DocGenerationFlag).GetUsage()); m != nil {
		text += " " + m[1]
	}
	return text
}

func capitalize(s string) string { return strings.ToUpper(s[:1]) + s[1:] }

var (
	suggestion = regexp.MustCompile("\\bmailraft ((?:-|[a-z])[^\n`#|;<>&()\"',]*)")
	codeInText = regexp.MustCompile("(?s)```.*?\n```|`[^`\n]+`|\n    [^\n]+")
)

const stateHeader = "mailraft state 1" // first line of a snapshot, and not a command

// Every command line in documents and in the messages of the program works as it is printed. A
// document may also mention a command by its name only.
func TestSuggestedCommandsExist(t *testing.T) {
	if testing.Short() {
		t.Skip("reads the whole source")
	}

	t.Chdir(t.TempDir())
	t.Setenv("MAILRAFT_SOCKET", filepath.Join(t.TempDir(), "no.sock"))
	found := 0
	err := filepath.WalkDir(sourceDir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != sourceDir && strings.HasPrefix(d.Name(), "."):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".md") && !strings.HasSuffix(path, "-alerts.yaml") && (!strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go")):
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		parts := codeInText.FindAllString(string(text), -1)
		if strings.HasSuffix(path, ".go") {
			parts = stringLiterals(t, text)
		}
		for _, part := range parts {
			for _, m := range suggestion.FindAllStringSubmatch(strings.ReplaceAll(part, "'*'", "*"), -1) {
				words := strings.Fields(strings.TrimPrefix(m[1], "mailraft ")) // sudo -u mailraft mailraft …
				flag, isFlag := strings.CutPrefix(words[0], "--")
				isCommand := slices.ContainsFunc(listCommands(), func(c *cli.Command) bool { return c.Name == words[0] })
				if !isCommand && !(isFlag && findFlag(memberFlags(), flag) != nil) || m[0] == stateHeader {
					continue // a sentence about mailraft, or the name of its user
				}
				found++

				// A text may name a flag without its value, and the pattern ends before a quoted one.
				last, _ := findFlag(findCommand(words).Flags, strings.TrimPrefix(words[len(words)-1], "--")).(cli.DocGenerationFlag)
				lacksValue := last != nil && last.TakesValue()
				if lacksValue {
					words = append(words, "VALUE")
				}

				err := checkCommandLine(words)
				if err == nil && !lacksValue && !strings.HasPrefix(part, "`") {
					err = tryCommandLine(words)
				}
				if err != nil && !strings.Contains(err.Error(), "%s") {
					t.Errorf("%s: mailraft %s: %v", path, strings.Join(words, " "), err)
				}
			}
		}
		return nil
	})
	if err != nil || found < 150 {
		t.Errorf("found only %d commands: %v", found, err)
	}
}

// sourceDir is the root of the source tree.
var sourceDir = func() string {
	dir, err := filepath.Abs("../..")
	if err != nil {
		panic(err)
	}
	return dir
}()

// tryCommandLine returns an error if a command does not accept its arguments. It runs commands that
// need a running member, without one.
func tryCommandLine(words []string) error {
	command := findCommand(words)
	for _, f := range command.Flags {
		if f.(cli.RequiredFlag).IsRequired() && !slices.Contains(words, "--"+f.Names()[0]) && !slices.Contains(words, "--help") {
			return fmt.Errorf("--%s is missing", f.Names()[0])
		}
	}
	if findFlag(command.Flags, "socket") == nil {
		return nil
	}
	var errs strings.Builder
	args := []string{"mailraft"}
	for _, w := range words {
		if strings.HasPrefix(w, "/") {
			w = filepath.Base(w) // in the temporary directory
		}
		args = append(args, cmp.Or(map[string]string{"ID": mail.ID{}.String(), "TIME": "1h"}[w], w))
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // some commands run until they are interrupted
	if code := run(ctx, args, strings.NewReader("ID\n"), io.Discard, &errs); code == exitUsage {
		return errors.New(strings.TrimSpace(errs.String()))
	}
	return nil
}

// findCommand returns the command that a command line runs.
func findCommand(words []string) *cli.Command {
	command := &cli.Command{Subcommands: listCommands()}
	for _, w := range words {
		i := slices.IndexFunc(command.Subcommands, func(c *cli.Command) bool { return c.HasName(w) })
		if i < 0 {
			break
		}
		command = command.Subcommands[i]
	}
	return command
}

// checkCommandLine returns an error if a command or one of its flags does not exist.
func checkCommandLine(words []string) error {
	app := newApp(nil, io.Discard, io.Discard)
	args, _, err := arrangeArguments(app, append([]string{app.Name}, words...))
	if err != nil {
		return err
	}
	command := &cli.Command{Subcommands: app.Commands}
	for _, arg := range args[1:] {
		if arg == "--" {
			break
		}
		if name, isFlag := strings.CutPrefix(arg, "-"); isFlag {
			name, _, _ = strings.Cut(strings.TrimPrefix(name, "-"), "=")
			if name != "help" && findFlag(command.Flags, name) == nil {
				return fmt.Errorf("there is no flag %s", arg)
			}
		} else if i := slices.IndexFunc(command.Subcommands, func(c *cli.Command) bool { return c.HasName(arg) }); i >= 0 {
			command = command.Subcommands[i]
		}
	}
	return nil
}

// stringLiterals returns the strings in a source file. Parts that are known only at run time are "%s".
func stringLiterals(t *testing.T, source []byte) (all []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	var text func(ast.Expr) string
	text = func(e ast.Expr) string {
		switch e := e.(type) {
		case *ast.BasicLit:
			if value, err := strconv.Unquote(e.Value); err == nil && e.Kind == token.STRING {
				return value
			}
		case *ast.BinaryExpr:
			return text(e.X) + text(e.Y)
		case *ast.CallExpr:
			if isShellCommand(e) {
				var words []string
				for _, arg := range e.Args {
					words = append(words, text(arg))
				}
				return strings.Join(words, " ")
			}
		}
		return "%s"
	}
	ast.Inspect(file, func(n ast.Node) bool {
		e, isExpression := n.(ast.Expr)
		if !isExpression {
			return true
		}
		if call, isCall := n.(*ast.CallExpr); isCall && types.ExprString(call.Fun) == "advise" { // a label, and then a shell command
			command := &ast.CallExpr{Fun: ast.NewIdent("mail.ShellCommand"), Args: call.Args[1:]}
			all = append(all, text(call.Args[0]), text(command))
			return false
		}
		b, isSum := n.(*ast.BinaryExpr)
		isSum = isSum && b.Op == token.ADD
		if _, isLiteral := n.(*ast.BasicLit); !isLiteral && !isSum && !isShellCommand(e) {
			return true
		}
		all = append(all, text(e))
		return false
	})
	return all
}

func isShellCommand(e ast.Expr) bool {
	call, isCall := e.(*ast.CallExpr)
	return isCall && types.ExprString(call.Fun) == "mail.ShellCommand"
}
