package mailbox

import (
	"context"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/userfiles"
)

// This file asks the user database. If it denies a name, the error has the exit code doveadm.ExitUnknownUser.

// ListUsers returns the names of all users. It returns an error if there are none.
func (s Server) ListUsers(ctx context.Context) ([]string, error) {
	return doveadm.ParseUsers(s(ctx, doveadm.UserList))
}

// CheckUser returns an error unless the user database knows the user.
func (c Client) CheckUser(ctx context.Context) error {
	_, err := c.Server(ctx, doveadm.Command{Args: []string{"user", "-u", "--", c.User}})
	return err
}

// FindHome returns the user's home directory. Unlike a mail command, it creates no directory.
func (c Client) FindHome(ctx context.Context) (string, error) {
	out, err := c.Server(ctx, doveadm.Command{Args: []string{"user", "-f", "home", "--", c.User}})
	return strings.TrimSpace(string(out)), err
}

// FindStorage returns the place of the user's files. Its Owner is empty if Dovecot does not name all of it.
func (c Client) FindStorage(ctx context.Context) (userfiles.Storage, error) {
	account, err := doveadm.ParseAccount(c.Server(ctx, doveadm.BuildLookup(c.User)))
	if err != nil {
		return userfiles.Storage{}, err
	}

	found := userfiles.Storage{Home: account.Home}
	found.Paths, err = c.ListPaths(ctx)
	hasDirectories := err == nil && found.Home != "" && found.Paths[0] != "" // after an error, the next mail command reports why
	if hasDirectories && account.UID != "" && account.GID != "" {
		found.Owner = account.UID + ":" + account.GID
	}
	return found, nil
}
