package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"mailraft/internal/files"
	"mailraft/smtpd/ingress"
)

// ErrNoMember reports a configuration file without the name and the address of the host, as
// the packages install it.
var ErrNoMember = errors.New(`this host is not a member yet; ` +
	`run "mailraft boundary init" or "mailraft boundary join" to set name, hostname and cluster.listen`)

// Draft is a configuration file in which values may still be missing. "mailraft boundary init" and "join" use it
// to fill in the file that the package has installed, without losing the comments and settings of the operator.
type Draft struct {
	Values Config // as written, without defaults
	path   string
	text   string
	edited bool
}

// withoutDefaults is a Config that ingress.Parse reads without checking its values.
type withoutDefaults Config

func (*withoutDefaults) Complete() error { return nil }

// LoadDraft reads a configuration file.
func LoadDraft(path string) (*Draft, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	d := &Draft{path: path, text: string(text)}
	return d, d.parse()
}

func (d *Draft) parse() error {
	var values withoutDefaults
	err := ingress.Parse(d.path, d.text, &values)
	d.Values = Config(values)
	return err
}

var assignedText = regexp.MustCompile(`=\s*("[^"]*"|'[^']*'|\[[^]]*])`)

// Set changes or adds a line with a text value, such as "cluster.listen". Other lines and all
// comments stay as they are.
func (d *Draft) Set(key, value string) error { return d.setLiteral(key, strconv.Quote(value)) }

// SetList is Set for a list of texts.
func (d *Draft) SetList(key string, values []string) error {
	return d.setLiteral(key, strings.ReplaceAll(fmt.Sprintf("%q", values), `" "`, `", "`))
}

// Text returns the file with all changes.
func (d *Draft) Text() string { return d.text }

func (d *Draft) setLiteral(key, value string) error {
	table, name, inTable := strings.Cut(key, ".")
	if inner, rest, _ := strings.Cut(name, "."); ingress.FindKeyLine(d.text, table+"."+inner) > 0 && rest != "" {
		table, name = table+"."+inner, rest
	}
	lines := strings.SplitAfter(d.text, "\n")
	// If the key has a line, its value is replaced. Otherwise a line is added below the header of its table. Without
	// such a table, the full key goes to the top of the file, where it belongs to no other table.
	if n := ingress.FindKeyLine(d.text, key); n > 0 {
		if !assignedText.MatchString(lines[n-1]) {
			return fmt.Errorf("%s:%d: cannot change this line; set %s to %s manually", d.path, n, key, value)
		}
		lines[n-1] = assignedText.ReplaceAllLiteralString(lines[n-1], "= "+value)
	} else if n := ingress.FindKeyLine(d.text, table); inTable && n > 0 {
		lines = slices.Insert(lines, n, name+" = "+value+"\n")
	} else {
		lines = slices.Insert(lines, 0, key+" = "+value+"\n")
	}
	d.text, d.edited = strings.Join(lines, ""), true
	return d.parse()
}

// Complete checks all values and sets the defaults, as Load does.
func (d *Draft) Complete() (Config, error) { return Parse(d.path, d.text) }

// Save writes the file if Set has changed it. It keeps its owner and its permissions. If the path is
// a symbolic link, Save writes its target. If the process is interrupted, the file has either the old
// or the new text.
func (d *Draft) Save() error {
	if !d.edited {
		return nil
	}
	if err := replaceFile(d.path, d.text); err != nil {
		return fmt.Errorf("write configuration: %w", err)
	}
	return nil
}

// replaceFile replaces an existing file in one step, and keeps its owner and its permissions. The new text is durable
// when it returns.
func replaceFile(path, text string) error {
	path, err := filepath.EvalSymlinks(path) // otherwise Rename would replace the link
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}

	owner := info.Sys().(*syscall.Stat_t)
	return files.WriteOwned(path, []byte(text), int(owner.Uid), int(owner.Gid), info.Mode().Perm())
}
