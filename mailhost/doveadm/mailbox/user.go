package mailbox

import (
	"context"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/userfiles"
)

// This file queries Dovecot's user database. Looking up an unknown user fails
// with exit code doveadm.ExitUnknownUser.

// ListUsers returns all usernames in the user database. An empty list is an error.
func (s Server) ListUsers(ctx context.Context) ([]string, error) {
	return doveadm.ParseUsers(s(ctx, doveadm.UserList))
}

// CheckUser returns nil if the user exists in the user database.
func (c Client) CheckUser(ctx context.Context) error {
	_, err := c.Server(ctx, doveadm.Command{Args: []string{"user", "-u", "--", c.User}})
	return err
}

// LookupHome returns the user's home directory. Unlike commands that open the
// mailbox, it doesn't create any directories.
func (c Client) LookupHome(ctx context.Context) (string, error) {
	out, err := c.Server(ctx, doveadm.Command{Args: []string{"user", "-f", "home", "--", c.User}})
	return strings.TrimSpace(string(out)), err
}

// LookupStorage returns the location and owner of the user's files. An empty
// Owner marks the result as incomplete: Dovecot didn't report the home
// directory, mail directory, uid or gid. Only a failed user lookup is returned
// as an error.
func (c Client) LookupStorage(ctx context.Context) (userfiles.Storage, error) {
	account, err := doveadm.ParseAccount(c.Server(ctx, doveadm.LookupCommand(c.User)))
	if err != nil {
		return userfiles.Storage{}, err
	}

	// Paths[0] is the mail directory. We don't return an error from ListPaths,
	// because the caller's next command on this mailbox will report the cause.
	storage := userfiles.Storage{Home: account.Home}
	storage.Paths, err = c.ListPaths(ctx)
	hasDirectories := err == nil && storage.Home != "" && storage.Paths[0] != ""
	if hasDirectories && account.UID != "" && account.GID != "" {
		storage.Owner = account.UID + ":" + account.GID
	}
	return storage, nil
}
