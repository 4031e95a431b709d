// Package postfix lets the Postfix of this host pass the mail for Dovecot to the members, and undoes that.
//
// It changes only the settings that store mail in mailboxes. Postfix keeps its domains, aliases, filters and outgoing mail.
package postfix

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// service is the line for master.cf. Its options keep the site's rules for outgoing mail away from this hop. Because of
// soft_bounce, Postfix keeps mail that a member refuses. The last two options keep it from taking a member for itself.
const service = "mailraft unix - - n - - smtp -o syslog_name=postfix/mailraft -o soft_bounce=yes " +
	"-o smtp_connect_timeout=5s -o smtp_helo_timeout=10s -o smtp_send_xforward_command=yes " +
	"-o smtp_tls_security_level=may -o smtp_tls_wrappermode=no -o smtp_tls_policy_maps= -o smtp_sasl_auth_enable=no " +
	"-o smtp_bind_address= -o smtp_bind_address6= -o smtp_fallback_relay= -o smtp_generic_maps= -o smtp_body_checks= " +
	"-o smtp_header_checks= -o smtp_mime_header_checks= -o smtp_nested_header_checks= " +
	"-o inet_interfaces=localhost -o myhostname=postfix.localhost"

// transports are the parameters that can name the way to the mailboxes.
var transports = []string{"virtual_transport", "mailbox_transport", "local_transport", "relay_transport", "fallback_transport"}

// dovecotProgram matches a command that stores mail in Dovecot.
var dovecotProgram = regexp.MustCompile(`dovecot-lda|dovecot/deliver`)

// tableName matches a table in a list, such as hash:/etc/postfix/transport or inline:{a=b, c=d}.
var tableName = regexp.MustCompile(`[^\s,{]+(\{([^{}]|\{[^{}]*})*})?`)

// Settings has parameters of main.cf by their names. An empty value means that the file does not set the parameter.
type Settings map[string]string

// IsRunning reports whether this host has a Postfix that runs.
func IsRunning(ctx context.Context) bool {
	_, err := run(ctx, "", "postfix", "status")
	return err == nil
}

// SwallowsMail reports whether a sendmail program belongs to a Postfix that is stopped. It then takes mail, and sends none.
func SwallowsMail(ctx context.Context, sendmail string) bool {
	own, err := run(ctx, "", "postconf", "-dh", "sendmail_path")
	return err == nil && strings.TrimSpace(own) == sendmail && !IsRunning(ctx)
}

// FindTransports returns the parameters by which Postfix stores mail in the mailboxes, with their present values. It returns
// an error if mail for one of the users, or for their domains, would reach Dovecot by a way that no parameter controls.
func FindTransports(ctx context.Context, users []string) (Settings, error) {
	all, err := readSettings(ctx, "-x")
	if err != nil {
		return nil, err
	}
	own, err := readSettings(ctx, "-n")
	if err != nil {
		return nil, err
	}
	storesMail := func(transport string) bool {
		name, _, _ := strings.Cut(transport, ":")
		entry, _ := run(ctx, "", "postconf", "-M", name+"/unix") // an unknown service stores nothing
		words := strings.Fields(entry)
		const commandColumn = 7
		if len(words) <= commandColumn {
			return false
		}
		command := words[commandColumn]
		isUsedAgent := command == "virtual" && all["virtual_mailbox_maps"] != ""
		return command == "lmtp" || isUsedAgent || dovecotProgram.MatchString(entry)
	}
	found := Settings{}
	for _, name := range transports {
		if storesMail(all[name]) {
			found[name] = own[name]
		}
	}
	if dovecotProgram.MatchString(all["mailbox_command"]) && all["mailbox_transport"] == "" {
		found["mailbox_transport"] = "" // it takes precedence over the command
	}
	keys := slices.Clone(users)
	for _, user := range users {
		keys = append(keys, user[strings.LastIndex(user, "@")+1:])
	}
	slices.Sort(keys)
	for _, table := range tableName.FindAllString(all["transport_maps"]+" "+all["mailbox_transport_maps"], -1) {
		rows, _ := run(ctx, strings.Join(slices.Compact(keys), "\n")+"\n", "postmap", "-q", "-", table) // fails if it finds nothing
		for row := range strings.Lines(rows) {
			if key, transport, _ := strings.Cut(strings.TrimSpace(row), "\t"); storesMail(transport) {
				return nil, fmt.Errorf("the table %s sends the mail of %s past mailraft, to %s; "+
					"remove such entries, and set virtual_transport to that value", table, key, transport)
			}
		}
	}
	return found, nil
}

// Transport returns the value of a parameter that tries the members in the given order. A member is "[HOST]:PORT".
func Transport(members []string) string { return "mailraft:" + strings.Join(members, ", ") }

// Connect adds our service to master.cf, and sets the parameters in old to a transport. The caller must restart Postfix.
func Connect(ctx context.Context, old Settings, transport string) error {
	commands := [][]string{{"-M", "mailraft/unix=" + service}}
	for name := range old {
		commands = append(commands, []string{"-e", name + "=" + transport})
	}
	return configure(ctx, commands)
}

// Disconnect gives the parameters their old values, and removes the transport. The caller must restart Postfix.
func Disconnect(ctx context.Context, old Settings) error {
	var commands [][]string
	for name, value := range old {
		command := []string{"-e", name + "=" + value}
		if value == "" {
			command = []string{"-X", name}
		}
		commands = append(commands, command)
	}
	return configure(ctx, append(commands, []string{"-MX", "mailraft/unix"}))
}

// CountQueued lets Postfix try all its mail, and returns the number of messages that it has. That works also if it is stopped.
func CountQueued(ctx context.Context) (int, error) {
	_, _ = run(ctx, "", "postqueue", "-f") // fails if Postfix is stopped
	out, err := run(ctx, "", "postqueue", "-j")
	return strings.Count(out, "\n"), err
}

func configure(ctx context.Context, commands [][]string) error {
	for _, args := range commands {
		if _, err := run(ctx, "", "postconf", args...); err != nil {
			return err
		}
	}
	return nil
}

// readSettings returns what postconf prints with a flag.
func readSettings(ctx context.Context, flag string) (Settings, error) {
	out, err := run(ctx, "", "postconf", flag)
	found := Settings{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(line, " =")
		found[name] = strings.TrimSpace(value)
	}
	return found, err
}

func run(ctx context.Context, input, name string, args ...string) (string, error) {
	var messages bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &messages
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s failed (%w): %s", name, err, strings.TrimSpace(messages.String()))
	}
	return string(out), err
}
