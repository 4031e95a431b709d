package dovecot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
)

// DeleteVirtualIndexes makes Dovecot rebuild every user's virtual folders with
// a new UIDVALIDITY. They aren't replicated, so if a new server kept indexes
// that were copied from the other one, the same UID could name a different
// message on each.
//
// It only fails if it can't list the users. A problem with one user's folders
// is written to warnings instead, so that the user can't hold up the installation.
func (l Layout) DeleteVirtualIndexes(ctx context.Context, warnings io.Writer) error {
	var patterns []string
	for _, n := range l.otherNamespaces {
		if n.kind == virtual {
			patterns = append(patterns, n.prefix+"*")
		}
	}
	if len(patterns) == 0 {
		return nil
	}

	users, err := l.Server().ListUsers(ctx)
	if err != nil {
		return fmt.Errorf("cannot delete copied virtual folder indexes: %w; check that Dovecot is running", err)
	}
	for _, user := range users {
		out, err := l.Server().Execute(ctx, doveadm.Command{Name: "mailbox list", User: user, Args: append([]string{"--"}, patterns...)})
		for folder := range strings.Lines(string(out)) {
			err = errors.Join(err, l.deleteVirtualIndex(ctx, user, strings.TrimSuffix(folder, "\n")))
		}

		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			fmt.Fprintf(warnings, "Warning: if the virtual folders of %s were copied from the other server, "+
				"delete their dovecot.index* files: %q\n", user, err)
		}
	}
	return nil
}

func (l Layout) deleteVirtualIndex(ctx context.Context, user, folder string) error {
	lookupPath := func(kind string) (string, error) {
		out, err := l.Server().Execute(ctx, doveadm.Command{Name: "mailbox path", User: user, Args: []string{"-t", kind, "--", folder}})
		return strings.TrimSuffix(string(out), "\n"), err
	}

	// Don't go by the name alone, since a real folder's index can be the only
	// record of its flags. The namespace may have an empty prefix, or the userdb
	// may disable it.
	definition, err := lookupPath("mailbox")
	if err != nil || !filepath.IsAbs(definition) {
		return err
	}
	if info, err := system.Stat(filepath.Join(definition, "dovecot-virtual")); err != nil || !info.Mode().IsRegular() {
		return nil
	}

	dir, err := lookupPath("index")
	if err != nil || !filepath.IsAbs(dir) { // the index may only be kept in memory
		return err
	}
	for _, suffix := range []string{"", ".backup", ".cache", ".log", ".log.2", ".thread"} {
		// removeFile doesn't let the user's symlinks lead to someone else's index.
		if err := removeFile(filepath.Join(dir, "dovecot.index"+suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
