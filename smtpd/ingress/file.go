package ingress

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/BurntSushi/toml"
)

// ReadFile reads a TOML configuration file into c, and calls Complete, which sets defaults
// and checks all values. An unknown key is an error, so that a misspelled setting is not
// silently ignored. The error names the line or the key, so that the administrator can find it.
func ReadFile(path string, c interface{ Complete() error }) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, string(text), c)
}

// Parse reads the text of a configuration file into c, and calls Complete. path is for errors.
func Parse(path, text string, c interface{ Complete() error }) error {
	meta, err := toml.Decode(text, c)
	var syntax toml.ParseError
	if errors.As(err, &syntax) {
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

// FindKeyLine returns the line number of a key or a table, such as "smtp.listen" or "smtp", or
// 0 if it cannot be found. It scans the text, because the TOML library does not tell where a key is.
func FindKeyLine(text, key string) int {
	table := "" // name of the present table with a final dot; empty before the first table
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
