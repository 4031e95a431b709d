package datadir

import (
	"fmt"
	"os"
	"path/filepath"

	"mailraft/internal/files"
	"mailraft/member/config"
)

// fileConfig is a copy of the last configuration file with which the member has started. The
// member uses the copy if the file was changed and is invalid at the next start. So a typing error that was
// distributed to all hosts does not stop the whole boundary.
const fileConfig = "mailraft.toml.valid"

// SaveConfig keeps a copy of the configuration for LoadSavedConfig.
func SaveConfig(c *config.Config) error {
	if c.Text == "" { // not read from a file
		return nil
	}
	return files.WriteFile(c.Path(fileConfig), []byte(c.Text))
}

// LoadSavedConfig returns the last valid version of a configuration file that is invalid now. It returns an
// error if the two versions name different data directories, because the member must not start with the data
// of another directory.
func LoadSavedConfig(path string) (config.Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return config.Config{}, fmt.Errorf("read configuration: %w", err)
	}
	dir := config.FindDir(string(text))
	if !filepath.IsAbs(dir) {
		return config.Config{}, fmt.Errorf("%s: dir: must be set exactly once, to an absolute path", path)
	}
	saved, err := os.ReadFile(filepath.Join(dir, fileConfig))
	if err != nil {
		return config.Config{}, fmt.Errorf("read the last valid configuration: %w", err)
	}
	c, err := config.Parse(path, string(saved))
	c.Restored = true
	if err == nil && filepath.Clean(c.Dir) != filepath.Clean(dir) {
		err = fmt.Errorf("the last valid configuration in %s is for data directory %s; fix %s", dir, c.Dir, path)
	}
	return c, err
}

// CheckConfigFile returns what would go wrong if the member were restarted with the
// configuration file as it is now, or "". c is the configuration in use.
func CheckConfigFile(c *config.Config, id *Identity) string {
	next, changed, err := c.LoadChanged()
	if err != nil {
		return fmt.Sprintf("the configuration file is invalid, so the last valid version is in use: %v", err)
	}
	if !changed {
		return ""
	}

	if next.Dir != c.Dir {
		_, err = ReadIdentity(next.Dir)
	} else {
		err = id.CheckName(&next)
	}
	if err != nil {
		return fmt.Sprintf("the configuration file has changed and the member will fail to restart: %v", err)
	}

	if err := next.Check(); err != nil {
		return fmt.Sprintf("the configuration file has changed and refers to an unusable file: %v", err)
	}
	if c.Restored {
		return "the configuration file is valid again but has not been loaded; run: systemctl reload mailraft"
	}
	return ""
}
