// Package users checks the user names and passwords of SMTP clients. It uses a file
// with argon2id hashes, or asks Dovecot. It also edits the file, for the command line.
//
// It does not know SMTP, and does not count failures. The caller has to limit how often
// a client can guess.
package users

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Login contains what a client has sent to authenticate.
type Login struct {
	Name     string
	Password string
	Client   netip.Addr // address of the client; invalid if unknown
	// Network is the network of the client. Logins from one network wait for each other, so that
	// guesses from there do not delay the logins from other networks.
	Network netip.Prefix
	// Known means that the user has recently logged in from the client's address. The login then
	// does not wait behind those of strangers.
	Known bool
}

// User is an authenticated user.
type User struct {
	Name string
	// Senders lists the sender addresses that the user may use besides its own one: an
	// address, "@domain" for all addresses of a domain, or "*" for all addresses.
	Senders []string
	// Recheck returns ErrDenied if the password of the login was changed since, or the user was removed. A session
	// lasts longer than a stolen password should. Only the result of a login has this function.
	Recheck func(context.Context) error
}

// ErrDenied means that the user does not exist or that the password is wrong. The error
// does not tell which, so that a client cannot find out which users exist. Any other
// error means that the login could not be checked.
var ErrDenied = errors.New("invalid username or password")

// Limits in bytes. RFC 4616 §2 allows 255 characters each.
const (
	nameMax     = 255
	passwordMax = 1024
)

// isValidName reports whether a name can be used in the file, in logs and in Dovecot's
// protocol.
func isValidName(s string) bool {
	if s == "" || len(s) > nameMax || s[0] == '#' { // "#" begins a comment in the file
		return false
	}
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool {
		return r == ' ' || r == ':' || unicode.IsControl(r)
	})
}
