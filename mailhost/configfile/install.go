package configfile

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/program"
	"mailraft/internal/system"
)

// maxBackups is the number of Install runs whose backups are kept.
const maxBackups = 10

// validators maps each service that needs a reload to its syntax check. Dovecot
// isn't listed: it picks up new password files and Sieve scripts automatically,
// and a reload would disconnect its users.
var validators = map[string][]string{
	"postfix":  {"postfix", "check"},
	"rspamd":   {"rspamadm", "configtest"},
	"opendkim": {"opendkim", "-n"},
}

// mapIndexSuffixes lists the Postfix table types that are indexed, meaning that
// Postfix reads a compiled index instead of the text file. The value is the
// index's filename suffix: hash:/etc/aliases is read from /etc/aliases.db.
var mapIndexSuffixes = map[string]string{"hash": ".db", "btree": ".db", "lmdb": ".lmdb", "cdb": ".cdb"}

// Install writes files exported by the other server, rebuilds their compiled
// forms, and validates and reloads the affected services. If a step fails or
// ctx is canceled, it restores the previous files.
//
// It returns the new subdirectory of backupDir that holds the replaced files.
// backupDir is locked for the duration of the call.
func (s Scope) Install(ctx context.Context, incoming []File, backupDir string) (backup string, err error) {
	unlock, err := files.LockDir(backupDir)
	if err != nil {
		return "", err
	}
	defer unlock()

	tx := &transaction{
		backup:  filepath.Join(backupDir, time.Now().UTC().Format("2006-01-02T15.04.05.000000Z")),
		scratch: filepath.Join(backupDir, "scratch"),
		log:     filepath.Join(backupDir, "failure.log"),
	}
	defer os.RemoveAll(tx.scratch)
	if err := errors.Join(os.Mkdir(tx.backup, 0o700), os.MkdirAll(tx.scratch, 0o700)); err != nil {
		return "", err
	}

	if err := tx.apply(ctx, s, incoming); err != nil {
		return "", tx.rollBack(context.WithoutCancel(ctx), err)
	}

	// Delete the oldest backups, whose names are timestamps ending in "Z".
	// Leave out the new one, which may not sort last if the clock was wrong.
	older, _ := filepath.Glob(filepath.Join(backupDir, "*Z"))
	older = slices.DeleteFunc(older, func(dir string) bool { return dir == tx.backup })
	for ; len(older) >= maxBackups; older = older[1:] {
		_ = os.RemoveAll(older[0]) // the next run will try again
	}
	return tx.backup, nil
}

// transaction tracks one run of Install so that it can be rolled back. The
// three paths are only accessible to root. Compilers write to scratch because
// they would follow a symlink planted in the real directory.
type transaction struct {
	backup  string // directory for the replaced files
	scratch string // directory for compiler output
	log     string // file for a failed command's output, which may quote secrets

	// undo has a function for each file written so far, which restores the old
	// version or removes a new file. New directories are left in place.
	undo     []func() error
	reloaded []string // services that may have loaded the new files
}

// apply installs and compiles the incoming files, then validates and reloads
// the services that use them. If it fails, the caller must call rollBack.
func (tx *transaction) apply(ctx context.Context, scope Scope, incoming []File) error {
	affected := map[string]bool{}
	for _, f := range incoming {
		if !scope.Covers(f.Path) {
			return fmt.Errorf("%s is not included in the comparison on this server", f.Path)
		}

		// usage only determines whether and how we build a Postfix index.
		// Tables are included by their exact path, so there's no need to match
		// patterns. If this server doesn't list the file as an indexed table,
		// go by the exporting server, because our main.cf may not have been
		// updated yet.
		usage := scope.Included[f.Path]
		if _, isIndexed := mapIndexSuffixes[usage.MapType]; !isIndexed {
			usage = f.Usage
		}
		if err := tx.install(ctx, f, usage); err != nil {
			return fmt.Errorf("install %s: %w", f.Path, err)
		}
		for _, usage := range scope.matchingUsages(f.Path) {
			affected[usage.Service] = true
		}
	}

	// Compile Sieve scripts last, because they can include each other.
	for _, f := range incoming {
		if err := tx.compileSieve(ctx, f); err != nil {
			return fmt.Errorf("compile %s: %w", f.Path, err)
		}
	}

	// Validate every service before reloading any. An empty Usage.Service means
	// that we don't know which service reads a file, or that several do, so it
	// affects all that are installed.
	var services []string
	for service, validator := range validators {
		// A masked unit can't run, and has no User to validate as.
		isAffected := affected[service] || affected[""]
		if !isAffected || !isInstalled(validator[0]) || program.IsUnitMasked(ctx, service) {
			continue
		}
		if err := tx.validate(ctx, service, validator); err != nil {
			return err
		}
		services = append(services, service)
	}

	slices.Sort(services)
	tx.reloaded = services
	return reload(ctx, services)
}

// install writes a file, and its index if it's a Postfix map.
func (tx *transaction) install(ctx context.Context, f File, usage Usage) error {
	// The file's owner and group must exist here. Their local IDs are stored in
	// f.Access for the writes below. A file that's private on the other server
	// must not become world-readable here.
	if err := cmp.Or(f.Access.resolveOwnerIDs(), f.checkStaysPrivate()); err != nil {
		return err
	}

	// Write the index before the source file. If we crash in between, the
	// source will still differ from the other server's, so the next run will
	// install both. Backdate the source, because Postfix warns unless it's
	// older than the index.
	if suffix, isIndexed := mapIndexSuffixes[usage.MapType]; isIndexed {
		f.modTime = time.Now().Add(-time.Second)
		compiler, source := "postmap", filepath.Join(tx.scratch, "map")
		if usage.IsAliases {
			compiler = "postalias"
		}

		if err := os.WriteFile(source, f.Data, 0o600); err != nil {
			return err
		}
		if err := tx.run(exec.CommandContext(ctx, compiler, usage.MapType+":"+source)); err != nil {
			return err
		}
		if err := tx.installCompiled(f, source+suffix, f.Path+suffix); err != nil {
			return err
		}
	}
	return tx.replace(f)
}

// compileSieve validates and compiles f if it's a Sieve script. Dovecot would
// otherwise compile it as a mail user, who usually can't save the result next
// to a global script.
func (tx *transaction) compileSieve(ctx context.Context, f File) error {
	stem, isScript := strings.CutSuffix(f.Path, ".sieve")
	if !isScript {
		return nil
	}

	// Enable the Sieve plugins (-P) and extensions (-x) that spam training
	// scripts use, since a site may enable them only for IMAP. Disable mail
	// plugins, so that last_login doesn't record a login by root.
	output := filepath.Join(tx.scratch, "script.svbin")
	err := tx.run(exec.CommandContext(ctx, "sievec", "-o", "mail_plugins=", "-P", "sieve_imapsieve", "-P", "sieve_extprograms",
		"-x", "+vnd.dovecot.pipe +vnd.dovecot.execute +vnd.dovecot.environment", f.Path, output))
	if err != nil {
		return err
	}
	return tx.installCompiled(f, output, stem+".svbin")
}

// installCompiled installs the file at output, which was compiled from source,
// as target, and removes output. As with postmap, an existing target keeps its
// permissions, and a new one inherits the source's.
func (tx *transaction) installCompiled(source File, output, target string) error {
	defer os.Remove(output)
	data, err := os.ReadFile(output)
	if err != nil {
		return err
	}

	old, _ := read(target) // old.Access is nil for a new target; replace reports other errors
	return tx.replace(File{Path: target, Data: data, Access: cmp.Or(old.Access, source.Access), Parents: source.Parents})
}

// replace backs up the file at f.Path, if there is one, and writes f.
func (tx *transaction) replace(f File) error {
	old, err := read(f.Path)
	undo := old.write

	switch {
	case errors.Is(err, fs.ErrNotExist):
		undo = func() error { return remove(f.Path) }
	case err != nil:
		return err
	default:
		if err := old.saveAs(filepath.Join(tx.backup, f.Path)); err != nil {
			return fmt.Errorf("back up the old file: %w", err)
		}
	}

	// The write is atomic, so there's nothing to undo if it fails.
	if err := f.write(); err != nil {
		return err
	}
	tx.undo = append(tx.undo, undo)
	return nil
}

// saveAs writes a backup copy. It keeps the modification time, which Postfix and
// Dovecot use to decide whether a compiled file is stale.
func (f File) saveAs(name string) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	if err := files.WriteOwned(name, f.Data, f.Access.uid, f.Access.gid, f.Access.Mode); err != nil {
		return err
	}
	return os.Chtimes(name, f.modTime, f.modTime)
}

// rollBack restores the previous files. It returns cause, wrapped to say
// whether the rollback succeeded.
func (tx *transaction) rollBack(ctx context.Context, cause error) error {
	var err error
	for _, undo := range slices.Backward(tx.undo) {
		err = errors.Join(err, undo())
	}
	if err != nil {
		return fmt.Errorf("%w; the rollback also failed, so restore the files from %s: %w", cause, tx.backup, err)
	}

	_ = os.RemoveAll(tx.backup) // failed attempts shouldn't push out useful backups
	return errors.Join(fmt.Errorf("%w; the previous files were restored", cause), reload(ctx, tx.reloaded))
}

// validate runs a service's syntax check as the user that systemd runs the
// service as. A configuration can contain code, and include files that this
// user may write, as Rspamd's does with /var/lib/rspamd/dynamic.
func (tx *transaction) validate(ctx context.Context, service string, validator []string) error {
	cmd := exec.CommandContext(ctx, validator[0], validator[1:]...)
	if err := program.UseUnitUser(ctx, cmd, service); err != nil {
		return fmt.Errorf("cannot validate the configuration of %s: %w", service, err)
	}
	return tx.run(cmd)
}

// run runs a command. If it fails, its output is saved in tx.log instead of
// being included in the error.
func (tx *transaction) run(cmd *exec.Cmd) error {
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := system.Run(cmd); err != nil {
		logErr := files.WriteFile(tx.log, output.Bytes())
		return errors.Join(fmt.Errorf("%s failed: %w (see %s)", cmd.Args[0], err, tx.log), logErr)
	}
	return nil
}

// reload reloads the given services, skipping any that aren't running.
func reload(ctx context.Context, services []string) error {
	if len(services) == 0 {
		return nil
	}
	_, err := program.Run(ctx, "" /* input */, append([]string{"systemctl", "try-reload-or-restart"}, services...)...)
	return err
}
