package doveadm

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// This file looks up a mailbox's owner in Dovecot's user database. The results
// include any defaults from Dovecot's settings.

// Account holds a mail user's system owner and home directory. Fields that
// Dovecot doesn't report are empty.
type Account struct {
	UID, GID string // numeric, or a name if the settings use one
	Home     string
}

// LookupCommand returns the command that looks up user with the doveadm
// program. Pass its result to ParseAccount.
func LookupCommand(user string) Command {
	return Command{Args: []string{"-f", "tab", "user", "--", user}}
}

// ParseAccount parses the output of a LookupCommand. It passes err through
// unchanged, so that it can wrap a call to Execute directly.
func ParseAccount(out []byte, err error) (Account, error) {
	fields := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		fields[name] = value
	}
	return Account{UID: fields["uid"], GID: fields["gid"], Home: fields["home"]}, err
}

// IsLiteralUser reports whether doveadm would treat name as a single user,
// meaning that it's non-empty and has no wildcards.
func IsLiteralUser(name string) bool { return name != "" && !strings.ContainsAny(name, "*?") }

// LookupAccount returns user's account. It fails if the name is empty or
// contains wildcards.
func (s Server) LookupAccount(ctx context.Context, user string) (Account, error) {
	if !IsLiteralUser(user) {
		return Account{}, fmt.Errorf("%q is not a valid username", user)
	}

	// If s came from PreferConnections, avoid starting a process by querying
	// Dovecot's doveadm server, which responds with JSON such as {"ann":
	// {"uid": "5000", ...}}. Callers need an exit code to tell why a lookup
	// failed, and the doveadm server doesn't provide one, so on any failure we
	// fall back to the doveadm program.
	if s.pool != nil && s.pool.isPreferred {
		var reply strings.Builder
		var users map[string]map[string]any
		o := s.pool.tryExecute(ctx, Command{Name: "user", Args: []string{"--", user}, outputWriter: &reply})
		// o is nil if the doveadm server is unreachable.
		ok := o != nil && o.Failure == "" && json.Unmarshal([]byte(reply.String()), &users) == nil

		get := func(name string) string { value, _ := users[user][name].(string); return value }
		if ok && get("uid") != "" {
			return Account{UID: get("uid"), GID: get("gid"), Home: get("home")}, nil
		}
	}
	return ParseAccount(s.Execute(ctx, LookupCommand(user)))
}
