package doveadm

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// This file asks the user database for the owner of a mailbox. The answer includes the defaults from Dovecot's settings.

// Account is the system user and the home directory of a mail user. A field is empty if Dovecot does not name it.
type Account struct {
	UID, GID string // a number, or a name from the settings
	Home     string
}

// BuildLookup returns the command whose result ParseAccount reads.
func BuildLookup(user string) Command {
	return Command{Args: []string{"-f", "tab", "user", "--", user}}
}

// ParseAccount returns the account from the result of BuildLookup.
func ParseAccount(out []byte, err error) (Account, error) {
	fields := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		fields[name] = value
	}
	return Account{UID: fields["uid"], GID: fields["gid"], Home: fields["home"]}, err
}

// IsOneUser reports whether a name is neither empty, nor one that doveadm would take for a pattern.
func IsOneUser(name string) bool { return name != "" && !strings.ContainsAny(name, "*?") }

// LookUp returns the account of a user. It returns an error unless IsOneUser accepts the name.
func (s Server) LookUp(ctx context.Context, user string) (Account, error) {
	if !IsOneUser(user) {
		return Account{}, fmt.Errorf("%q is not a valid username", user)
	}

	// The doveadm server answers in JSON, and has no exit code. So only its success counts.
	if s.pool != nil && s.pool.isPreferred {
		var reply strings.Builder
		var users map[string]map[string]any
		o := s.pool.execute(ctx, Command{Name: "user", Args: []string{"--", user}, sink: &reply})
		hasAnswered := o != nil && o.Failure == "" && json.Unmarshal([]byte(reply.String()), &users) == nil

		get := func(name string) string { value, _ := users[user][name].(string); return value }
		if hasAnswered && get("uid") != "" {
			return Account{UID: get("uid"), GID: get("gid"), Home: get("home")}, nil
		}
	}
	return ParseAccount(s.Execute(ctx, BuildLookup(user)))
}
