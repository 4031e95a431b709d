package dovecot

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"mailraft/internal/files"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
)

// The update of an installer can rewrite the files of Dovecot, and an edit can override our settings. This file lets a service
// find that out. It changes no setting.

// CheckSetup returns an error if Dovecot lacks settings that "mailraft host connect" would give it now. Comments and the text
// of our own files do not count, because they differ between versions of mailraft.
func CheckSetup(ctx context.Context, server doveadm.Server) error {
	s, err := NewSetup(ctx, server)
	if err != nil {
		return hideSettings(err)
	}

	if err := s.checkIncluded(); err != nil {
		return err
	}

	ports, err := s.ListUserPorts(ctx)
	if err != nil {
		return err
	}
	// s.Moved has the ports as they were when HAProxy took them over.
	if !reflect.DeepEqual(ports, s.Moved) {
		return errors.New("the mail client ports have changed")
	}

	// Plan the setup again, without asking the user database. The plan lists only the files that would change.
	s.skipsUsers = true
	plan, err := s.Plan(ctx)
	if err != nil {
		return hideSettings(err)
	}
	for _, f := range plan.Files {
		if err := s.checkFile(ctx, f); err != nil {
			return err
		}
	}
	return nil
}

// checkIncluded returns an error unless Dovecot uses the files of an earlier setup.
func (s *Setup) checkIncluded() error {
	text, _ := system.ReadFile(s.Config) // NewSetup has read it
	if !includePattern.Match(text) {
		return fmt.Errorf("%s no longer includes mailraft/mailraft.conf", s.Config)
	}
	if s.isFirstRun {
		return fmt.Errorf("%s is missing", filepath.Join(s.Dir, optionsFile))
	}
	return nil
}

// PlanRenewal returns the changes that bring our files to this version of mailraft, with the options of the last setup. The plan
// needs no user database, and leaves the administrator's main file alone.
func (s *Setup) PlanRenewal(ctx context.Context) (*Plan, error) {
	if err := s.checkIncluded(); err != nil {
		return nil, fmt.Errorf(`%w; run "mailraft dovecot setup"`, err)
	}

	s.skipsUsers = true
	plan, err := s.Plan(ctx)
	if err != nil {
		return nil, hideSettings(err)
	}
	plan.Files = slices.DeleteFunc(plan.Files, func(f File) bool { return f.Path == s.Config })
	return plan, nil
}

// checkFile returns an error if a planned change of a file would change what Dovecot does.
func (s *Setup) checkFile(ctx context.Context, f File) error {
	var wanted, present settings
	switch {
	case !f.exists:
		return fmt.Errorf("%s is missing", f.Path)
	case f.Path == s.Config:
		// Lines follow ours. They do no harm if the settings are the same as with our line at the end.
		err := s.withConfig(f.New, func(path string) (err error) {
			wanted, err = readSettings(ctx, path)
			return err
		})
		if err != nil {
			return hideSettings(err)
		}
		present = s.current
	case filepath.Ext(f.Path) == ".conf":
		wanted, present = parseSettings(f.New), parseSettings(f.Old)
	}

	switch name := findDifference(wanted, present); {
	case strings.HasPrefix(name, "imapsieve_"), name == "sieve_script_type":
		return errors.New("the imapsieve rules have changed since setup, so moving mail or spam training may fail")
	case name != "":
		return fmt.Errorf("setting %s in %s differs from what mailraft expects", name, f.Path)
	}
	return nil
}

// findDifference returns the name of a setting that only one list has, or that has another value there. It is empty if there is none.
func findDifference(a, b settings) string {
	for _, s := range slices.Concat(a, b) {
		isSame := func(other setting) bool {
			isSameSetting := other.name == s.name && slices.Equal(other.sections, s.sections)
			return isSameSetting && other.value == s.value
		}
		if !slices.ContainsFunc(a, isSame) || !slices.ContainsFunc(b, isSame) {
			return s.name
		}
	}
	return ""
}

var configErrorPlace = regexp.MustCompile(`Error in configuration file ([^\s:]+(?: line \d+)?)`)

// IsConfigError reports whether a program of Dovecot has failed because it cannot read the settings. Its exit code does not tell.
func IsConfigError(err error) bool { return err != nil && configErrorPlace.MatchString(err.Error()) }

// hideSettings keeps only the place of an error in the settings, because doveconf may quote a password.
func hideSettings(err error) error {
	if place := configErrorPlace.FindStringSubmatch(err.Error()); place != nil {
		return fmt.Errorf(`"doveconf -n" reports an error in %s`, place[1])
	}
	return err
}

// DigestConfig returns a text that changes with the effective settings, and with each file in the directory of the configuration.
func DigestConfig(ctx context.Context, s doveadm.Server) (string, error) {
	_, config, err := findInstallation(ctx, s)
	if err != nil {
		return "", hideSettings(err)
	}
	effective, err := doveadm.RunProgram(ctx, "doveconf", "-c", config, "-nP")
	if err != nil {
		return "", hideSettings(err)
	}

	digest := sha256.New()
	fmt.Fprintln(digest, effective)
	err = fs.WalkDir(os.DirFS(system.Path(filepath.Dir(config))), ".", func(name string, _ fs.DirEntry, _ error) error {
		info, err := system.Stat(filepath.Join(filepath.Dir(config), name))
		if err != nil || strings.HasPrefix(info.Name(), files.TemporaryPrefix) {
			return nil // a file that is missing changes the digest too
		}

		owner := info.Sys().(*syscall.Stat_t)
		fmt.Fprintln(digest, name, info.Mode(), owner.Uid, owner.Gid)
		switch {
		case info.IsDir():
			// Our temporary files change the time of a directory.
		case strings.HasPrefix(name, "mailraft/"):
			fmt.Fprintln(digest, info.Size()) // a renewal that was undone changes only the time
		default:
			fmt.Fprintln(digest, info.Size(), info.ModTime().UnixNano())
		}
		return nil
	})
	return fmt.Sprintf("%x", digest.Sum(nil)), err
}

// ReadLMTPPorts returns the ports on which Dovecot serves LMTP, or none if its settings cannot be read.
func ReadLMTPPorts(ctx context.Context, s doveadm.Server) []string {
	args := []string{"-n"}
	if s.Config != "" {
		args = append(args, "-c", s.Config)
	}
	out, _ := doveadm.RunProgram(ctx, "doveconf", args...)
	return (&Setup{current: parseSettings(out)}).ListLMTPPorts()
}

// Instance says where a Dovecot has its files. Its methods run no program, so they also work while the settings have an error.
type Instance struct{ ownDir, baseDir string }

// FindInstance returns the places of a Dovecot's files, or the zero value and an error.
func FindInstance(ctx context.Context, s doveadm.Server) (i Instance, err error) {
	if _, s.Config, err = findInstallation(ctx, s); err != nil {
		return Instance{}, err
	}
	if i.baseDir, err = s.ReadSetting(ctx, "base_dir"); err != nil {
		return Instance{}, err
	}
	i.ownDir = s.OwnDir()
	return i, nil
}

// ListMovedPorts returns the ports that HAProxy has taken over.
func (i Instance) ListMovedPorts() []UserPort {
	return files.ReadState[Options](system.ReadFile, filepath.Join(i.ownDir, optionsFile)).Moved // CheckSetup reports a missing file
}

// IsRunning reports whether the master process of Dovecot exists.
func (i Instance) IsRunning() bool {
	text, _ := system.ReadFile(filepath.Join(i.baseDir, "master.pid"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return err == nil && syscall.Kill(pid, 0) == nil
}
