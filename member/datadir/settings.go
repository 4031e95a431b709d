package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/config"
)

// fileConfig is a copy of the last known good configuration file. The member
// falls back to it if the real file is unusable at startup, so that a typo
// deployed to every host doesn't take down the whole cluster.
const fileConfig = "mailraft.toml.valid"

// SaveConfig saves c in the data directory as the last known good
// configuration. See [LoadSavedConfig].
func SaveConfig(c *config.Config) error {
	if c.Text == "" { // c didn't come from a file
		return nil
	}
	return files.WriteFile(c.Path(fileConfig), []byte(c.Text))
}

// LoadSavedConfig returns the last known good version of the invalid
// configuration file at path, with IsFallback set. The invalid file must still
// have a usable dir setting, which is how the saved copy is located. It's an
// error for the copy to name a different directory, since the member would then
// start with the wrong data.
func LoadSavedConfig(path string) (config.Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return config.Config{}, fmt.Errorf("read configuration: %w", err)
	}
	dir := config.ExtractDir(string(text))
	if !filepath.IsAbs(dir) {
		return config.Config{}, fmt.Errorf("%s: dir: must be set exactly once, to an absolute path", path)
	}
	saved, err := os.ReadFile(filepath.Join(dir, fileConfig))
	if err != nil {
		return config.Config{}, fmt.Errorf("read the last valid configuration: %w", err)
	}
	c, err := config.Parse(path, string(saved))
	c.IsFallback = true
	if err == nil && filepath.Clean(c.Dir) != filepath.Clean(dir) {
		err = fmt.Errorf("the last valid configuration in %s is for data directory %s; fix %s", dir, c.Dir, path)
	}
	return c, err
}

const writable = 2 // W_OK in access(2)

// CheckStartup returns an error if the data directory would keep c's host from
// running as a member. If it has no member and c lists none, the error wraps [ErrNoIdentity].
func CheckStartup(c *config.Config) error {
	if err := syscall.Access(c.Dir, writable); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("dir: cannot write to %s: %w; correct the setting, or the directory's owner or mount", c.Dir, err)
	}

	id, err := ReadIdentity(c.Dir)
	switch {
	case err == nil:
		return id.CheckName(c)
	case c.Cluster.FormsItself() && (errors.Is(err, ErrNoIdentity) || errors.Is(err, ErrUnusable)):
		return cmp.Or(c.CheckIsListed(), checkCreatable(c.Dir)) // it starts as a candidate, whose status explains any wait
	}
	return err
}

// checkCreatable returns an error unless we can write to dir or, if it's missing,
// create it. A dangling symbolic link, such as one to an unmounted disk, prevents that.
func checkCreatable(dir string) error {
	if _, err := os.Lstat(dir); errors.Is(err, os.ErrNotExist) && dir != filepath.Dir(dir) {
		return checkCreatable(filepath.Dir(dir))
	}
	if err := syscall.Access(dir, writable); err != nil {
		// Don't wrap err, since callers excuse a permission error in an existing directory.
		return fmt.Errorf("dir: cannot create the data directory at %s: %v; create it for the service's user, or mount its disk", dir, err)
	}
	return nil
}

// CheckConfigFile returns a problem if the configuration file on disk would
// cause trouble at the next restart, or has been fixed but not yet reloaded.
// Otherwise it returns the zero value. c is the running configuration.
func CheckConfigFile(c *config.Config, id *Identity) mail.MemberProblem {
	// changed is always true if c is the fallback, even if the file now matches it.
	next, changed, err := c.LoadChanged()
	if errors.Is(err, config.ErrNoMember) { // its advice is for a new host
		err = fmt.Errorf("%s: name and cluster.listen are missing", c.File())
	}
	if err != nil {
		if _, savedErr := LoadSavedConfig(c.File()); savedErr != nil {
			return mail.Problemf("config-blocks-restart", "",
				"the configuration file is invalid and the member will fail to restart: %v; fix it, or restore it from %s", err, c.Path(fileConfig))
		}
		return mail.Problemf("config-invalid", "", "the configuration file is invalid, so the last valid version is in use: %v", err)
	}
	if !changed {
		return mail.MemberProblem{}
	}

	// A new data directory must contain an identity. In the same directory, the
	// configured name must still match it.
	if next.Dir != c.Dir {
		_, err = ReadIdentity(next.Dir)
	} else {
		err = id.CheckName(&next)
	}
	if err != nil {
		return mail.Problemf("config-blocks-restart", "", "the configuration file has changed and the member will fail to restart: %v", err)
	}

	if err := next.Check(); err != nil {
		return mail.Problemf("config-unusable-file", "", "the configuration file has changed and refers to an unusable file: %v", err)
	}
	if err := next.CheckAddresses(); err != nil {
		return mail.Problemf("config-unusable-address", "", "the configuration file has changed and refers to an unusable address: %v", err)
	}
	if c.IsFallback {
		return mail.Problemf("config-fallback", "", "the configuration file was unusable at startup, so the last valid version is in use").
			WithFixes(mail.Fix{Label: "Load the corrected file", Task: mail.TaskReload})
	}
	return mail.MemberProblem{}
}
