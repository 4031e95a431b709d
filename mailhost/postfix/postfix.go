// Package postfix lets the Postfix of this host pass the mail for Dovecot to the members, and undoes that.
//
// It changes only the settings that store mail in mailboxes. Postfix keeps its domains, aliases, filters and outgoing mail.
package postfix

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os/user"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/program"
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
	_, err := program.Run(ctx, "", "postfix", "status")
	return err == nil
}

// FreePortsCommand frees the ports of Postfix, which still sends the mail of local programs.
const FreePortsCommand = "postconf -e master_service_disable=inet && systemctl restart postfix"

// SwallowsMail reports whether a sendmail program belongs to a Postfix that is stopped. It then takes mail, and sends none.
func SwallowsMail(ctx context.Context, sendmail string) bool {
	own, err := program.Run(ctx, "", "postconf", "-dh", "sendmail_path")
	return err == nil && strings.TrimSpace(own) == sendmail && !IsRunning(ctx)
}

// Ways describes how Postfix stores mail in the mailboxes.
type Ways struct {
	Settings Settings // the parameters that must lead to the members instead, with their present values
	// Samples are addresses as Postfix will pass them on. Dovecot's LMTP must accept them, because it looks up users in
	// another way than the present agent. There are none if Postfix uses LMTP already.
	Samples []string
}

// agent is a kind of program that Postfix gives mail to.
type agent int

const (
	otherAgent   agent = iota // it stores nothing in the mailboxes
	lmtpAgent                 // the LMTP client
	directAgent               // dovecot-lda, or the agent virtual
	wrappedAgent              // dovecot-lda behind another program, such as a spam filter
)

// FindWays returns the ways to the mailboxes of these users of Dovecot. It returns an error if their mail takes a way that
// no parameter controls, or one that does more than store it. lmtpPorts are the ports of Dovecot's LMTP on this host.
func FindWays(ctx context.Context, users, lmtpPorts []string) (w Ways, err error) {
	all, err := readSettings(ctx, "-x")
	own, failure := readSettings(ctx, "-n")
	if err := cmp.Or(err, failure); err != nil {
		return w, err
	}
	agents := map[string]agent{}
	for _, name := range transports {
		agents[name] = all.findAgent(ctx, all[name])
	}
	usesLocal := strings.HasPrefix(all["local_transport"], "local") && all["mailbox_transport"] == ""
	if usesLocal {
		agents["mailbox_transport"] = classifyCommand(all["mailbox_command"]) // the transport takes precedence over the command
	}
	w.Settings = Settings{}
	for name, a := range agents {
		switch a {
		case wrappedAgent:
			return w, fmt.Errorf("mail passes another program on its way to dovecot-lda, which %s = mailraft would leave out; "+
				"run that program as a milter or a content filter", name)
		case directAgent:
			w.Samples = append(w.Samples, all.listSamples(users, name != "mailbox_transport")...)
			w.Settings[name] = own[name]
		case lmtpAgent:
			if leadsHere(all[name], lmtpPorts) {
				w.Settings[name] = own[name]
			}
		}
	}
	for _, name := range users {
		if _, err := user.Lookup(name); err == nil && usesLocal && agents["mailbox_transport"] == otherAgent {
			return w, fmt.Errorf("the mail of %s is stored by Postfix itself, also on the passive server; "+
				"let mailbox_transport lead to Dovecot, or hide system users from Dovecot", name)
		}
	}
	return w, all.checkTables(ctx, users)
}

func (all Settings) findAgent(ctx context.Context, transport string) agent {
	name, _, _ := strings.Cut(transport, ":")
	// An unknown service stores nothing. Without a name, postconf would sleep for a second before it fails.
	entry, _ := program.Run(ctx, "", "postconf", "-M", cmp.Or(name, "none")+"/unix")
	switch words := strings.Fields(entry); {
	case len(words) <= commandColumn:
		return otherAgent
	case words[commandColumn] == "lmtp":
		return lmtpAgent
	case words[commandColumn] == "virtual" && all["virtual_mailbox_maps"] != "":
		return directAgent
	}
	_, command, _ := strings.Cut(entry, "argv=")
	return classifyCommand(command)
}

// leadsHere reports whether an LMTP transport names a Unix socket, or one of some ports of this host (see lmtp(8)).
func leadsHere(transport string, ports []string) bool {
	_, hop, _ := strings.Cut(transport, ":")
	if strings.HasPrefix(hop, "unix:") {
		return true
	}
	hop = strings.TrimPrefix(hop, "inet:")
	host, port, err := net.SplitHostPort(hop)
	if err != nil {
		host, port = strings.Trim(hop, "[]"), "24"
	}
	probe, err := net.ListenPacket("udp", net.JoinHostPort(cmp.Or(host, "localhost"), "0")) // only a local address can be bound
	if err == nil {
		probe.Close()
	}
	return err == nil && slices.Contains(ports, port)
}

func classifyCommand(command string) agent {
	program, _, _ := strings.Cut(command, " ")
	switch {
	case dovecotProgram.MatchString(program):
		return directAgent
	case dovecotProgram.MatchString(command):
		return wrappedAgent
	}
	return otherAgent
}

// listSamples returns the address of one user, with and without each delimiter. Only virtual users have a domain in their name.
func (all Settings) listSamples(users []string, isVirtual bool) (samples []string) {
	i := slices.IndexFunc(users, func(name string) bool { return strings.Contains(name, "@") == isVirtual })
	if i < 0 {
		return nil
	}
	local, domain, _ := strings.Cut(users[i], "@")
	domain = cmp.Or(domain, all["myhostname"])
	for _, delimiter := range all["recipient_delimiter"] {
		samples = append(samples, local+string(delimiter)+"detail@"+domain)
	}
	return append(samples, local+"@"+domain)
}

// checkTables returns an error if a table sends the mail of a user, or of a user's domain, to Dovecot.
func (all Settings) checkTables(ctx context.Context, users []string) error {
	keys := slices.Clone(users)
	for _, name := range users {
		keys = append(keys, name[strings.LastIndex(name, "@")+1:])
	}
	slices.Sort(keys)
	input := strings.Join(slices.Compact(keys), "\n") + "\n"
	isHarmless := map[string]bool{} // by transport, because most rows name the same one
	for _, table := range tableName.FindAllString(all["transport_maps"]+" "+all["mailbox_transport_maps"], -1) {
		rows, _ := program.Run(ctx, input, "postmap", "-q", "-", table) // fails if it finds nothing
		for row := range strings.Lines(rows) {
			key, transport, _ := strings.Cut(strings.TrimSpace(row), "\t")
			isHarmless[transport] = isHarmless[transport] || all.findAgent(ctx, transport) == otherAgent
			if !isHarmless[transport] {
				return fmt.Errorf("the table %s sends the mail of %s past mailraft, to %s; "+
					"remove such entries, and set virtual_transport to that value", table, key, transport)
			}
		}
	}
	return nil
}

// Transport returns the value of a parameter that tries the members in the given order. A member is "[HOST]:PORT".
func Transport(members []string) string { return "mailraft:" + strings.Join(members, ", ") }

// Connect adds our services to master.cf, and sets the parameters in old to a transport. The caller must restart Postfix.
func Connect(ctx context.Context, old Settings, transport string) error {
	for _, entry := range []string{"mailraft/unix=" + service, NoticeService + "=" + noticeAddress + noticeListener} {
		if err := configure(ctx, "-M", entry); err != nil {
			return err
		}
	}
	for name := range old {
		if err := configure(ctx, "-e", name+"="+transport); err != nil {
			return err
		}
	}
	return nil
}

// Disconnect gives the parameters their old values, and removes the transport. The caller must restart Postfix.
func Disconnect(ctx context.Context, old Settings) error {
	for name, value := range old {
		flag, setting := "-e", name+"="+value
		if value == "" {
			flag, setting = "-X", name
		}
		if err := configure(ctx, flag, setting); err != nil {
			return err
		}
	}
	return configure(ctx, "-MX", "mailraft/unix")
}

// CountQueued lets Postfix try all its mail, and returns the number of messages that it has. That works also if it is stopped.
func CountQueued(ctx context.Context) (int, error) {
	_, _ = program.Run(ctx, "", "postqueue", "-f") // fails if Postfix is stopped
	out, err := program.Run(ctx, "", "postqueue", "-j")
	return strings.Count(out, "\n"), err
}

func configure(ctx context.Context, flag, setting string) error {
	_, err := program.Run(ctx, "", "postconf", flag, setting)
	return err
}

// readSettings returns what postconf prints with a flag.
func readSettings(ctx context.Context, flag string) (Settings, error) {
	out, err := program.Run(ctx, "", "postconf", flag)
	found := Settings{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(line, " =")
		found[name] = strings.TrimSpace(value)
	}
	return found, err
}
