package ingress

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/BurntSushi/toml"
)

// ReadFile decodes the TOML file at path into c, then calls c.Complete to apply
// defaults and validate it. c is a pointer to the struct for a whole
// configuration file, of which [Config] is just the [smtp] table. Unknown keys
// are rejected so that typos don't go unnoticed. Errors identify the offending
// line or key.
func ReadFile(path string, c interface{ Complete() error }) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, string(text), c)
}

// Parse is like ReadFile, but takes the file's contents. path is only used in
// error messages.
func Parse(path, text string, c interface{ Complete() error }) error {
	meta, err := toml.Decode(text, c)
	if syntax, ok := errors.AsType[toml.ParseError](err); ok {
		return fmt.Errorf("%s:%d: %s", path, syntax.Position.Line, syntax.Message)
	}
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	if unknown := meta.Undecoded(); len(unknown) > 0 {
		return fmt.Errorf("%s:%d: unknown key %q", path, FindKeyLine(text, unknown[0].String()), unknown[0])
	}
	if err := c.Complete(); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// FindKeyLine returns the 1-based line number of a key or table, such as
// "smtp.listen" or "smtp", or 0 if it isn't found. It scans the text itself
// because the TOML library doesn't expose key positions.
func FindKeyLine(text, key string) int {
	table := "" // current table name plus a dot; empty at the top level
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if t, ok := strings.CutPrefix(line, "["); ok {
			table = strings.Trim(strings.TrimSpace(t), "[]") + "."
			if table == key+"." {
				return i + 1
			}
		}
		name, _, _ := strings.Cut(line, "=")
		if table+strings.TrimSpace(name) == key {
			return i + 1
		}
	}
	return 0
}
