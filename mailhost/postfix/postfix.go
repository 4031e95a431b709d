// Package postfix lets the Postfix of this host pass the mail for Dovecot to the members, and undoes that.
//
// It changes only the settings that store mail in mailboxes. Postfix keeps its domains, aliases, filters and outgoing mail.
package postfix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/program"
	"mailraft/internal/system"
)

// service is the line for master.cf. Its options keep the site's rules for outgoing mail away from this hop. Because of
// soft_bounce, Postfix keeps mail that a member refuses. It uses no TLS on loopback, where a filter could not read along.
// The last two options keep it from taking a member for itself.
const service = "mailraft unix - - n - - smtp -o syslog_name=postfix/mailraft -o soft_bounce=yes " +
	"-o smtp_connect_timeout=5s -o smtp_send_xforward_command=yes " +
	"-o smtp_tls_security_level=may -o smtp_tls_wrappermode=no -o smtp_tls_policy_maps= -o smtp_sasl_auth_enable=no " +
	"-o smtp_bind_address= -o smtp_bind_address6= -o smtp_fallback_relay= -o smtp_generic_maps= -o smtp_body_checks= " +
	"-o smtp_header_checks= -o smtp_mime_header_checks= -o smtp_nested_header_checks= " +
	"-o smtp_discard_ehlo_keyword_address_maps=inline:{{127.0.0.1=starttls,silent-discard}} " +
	"-o inet_interfaces=localhost -o myhostname=postfix.localhost"

// impatience lets Postfix soon try the other member if one hangs. A filter must not get this option. It greets only when one of
// its few processes is free, so each burst of mail would be deferred for minutes.
const impatience = " -o smtp_helo_timeout=10s"

// transports are the parameters that can name the way to the mailboxes.
var transports = []string{"virtual_transport", "mailbox_transport", "local_transport", "relay_transport", "fallback_transport"}

// dovecotProgram matches a command that stores mail in Dovecot.
var dovecotProgram = regexp.MustCompile(`dovecot-lda|dovecot/deliver`)

// verifyPrefix and the name of a transport or of its tables name the way on which reject_unverified_recipient asks for a user.
// That way must go on leading to Dovecot, because the members accept each address, and its mail would bounce.
const verifyPrefix = "address_verify_"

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
	belongsToPostfix := err == nil && strings.TrimSpace(own) == sendmail
	return belongsToPostfix && !IsRunning(ctx)
}

// Ways describes how Postfix stores mail in the mailboxes.
type Ways struct {
	Settings Settings // the parameters that must change, with the values that the way back restores
	Filter   string   // the result of FindFilter
	// Samples are addresses as Postfix will pass them on. Dovecot's LMTP must accept them, because it looks up users in
	// another way than the present agent. There are none if Postfix uses LMTP already.
	Samples    []string
	Delimiters string // each of them can begin the detail of an address

	// These say whether a way adds the header fields X-Original-To and Delivered-To; see delivery.go.
	AddsOriginalTo, AddsDeliveredTo bool

	own  Settings            // as main.cf has them
	rows map[string][]string // the results of tables that lead to Dovecot, by the parameter that lists the tables
}

// agent is a kind of program that Postfix gives mail to.
type agent int

const (
	otherAgent   agent = iota // it stores nothing in the mailboxes
	lmtpAgent                 // the LMTP client
	directAgent               // dovecot-lda, or the agent virtual
	wrappedAgent              // dovecot-lda behind another program, such as a spam filter
)

// search is the state of FindWays.
type search struct {
	Ways
	all              Settings // expanded, and with the defaults
	users, lmtpPorts []string
	failures         []error
}

// FindWays returns the ways to the mailboxes of these users of Dovecot. Its error has each way that mailraft cannot replace,
// such as one that does more than store the mail. lmtpPorts are the ports of Dovecot's LMTP on this host.
func FindWays(ctx context.Context, users, lmtpPorts []string) (Ways, error) {
	all, err := readSettings(ctx, "-x")
	own, failure := readSettings(ctx, "-n")
	if err := cmp.Or(err, failure); err != nil {
		return Ways{}, err
	}
	s := &search{all: all, users: users, lmtpPorts: lmtpPorts}
	s.Ways = Ways{Settings: Settings{}, Filter: all.findFilter(ctx, lmtpPorts), own: own, rows: map[string][]string{}}

	s.Delimiters = all["recipient_delimiter"]

	usesLocal := strings.HasPrefix(all["local_transport"], "local") && all["mailbox_transport"] == ""
	for _, name := range transports {
		if name == "mailbox_transport" && usesLocal {
			s.searchLocalAgent()
		} else {
			s.addParameter(name, all.findAgent(ctx, all[name]))
		}
		if _, isReplaced := s.Settings[name]; isReplaced {
			s.keepFields(ctx, all[name])
		}
	}
	for _, list := range tableLists {
		s.searchTables(ctx, list)
	}
	return s.Ways, errors.Join(s.failures...)
}

// searchLocalAgent finds the way of system users. mailbox_transport can replace it, because it precedes mailbox_command.
func (s *search) searchLocalAgent() {
	a := classifyCommand(s.all["mailbox_command"])
	s.addParameter("mailbox_transport", a)

	i := slices.IndexFunc(s.users, func(name string) bool {
		_, err := system.LookupUser(name)
		return err == nil
	})
	if a == otherAgent && i >= 0 {
		s.refuse("Postfix or procmail delivers directly to system users such as %s, even on the passive server; hide them from Dovecot, "+
			"or replace that delivery method with: postconf -e mailbox_command=/usr/lib/dovecot/dovecot-lda && postfix reload", s.users[i])
		s.addSamples(false) // so that this run also finds the failures that follow
	}
}

// addParameter records a parameter if its agent stores mail in Dovecot.
func (s *search) addParameter(name string, a agent) {
	isVirtual := name == "virtual_transport"
	usesFilter := a == lmtpAgent && net.JoinHostPort(findLocalHop(s.all[name])) == s.Filter

	switch {
	case a == wrappedAgent:
		s.refuse("mail passes through another program on its way to dovecot-lda, and %s = mailraft would bypass it; "+
			"run that program as a milter or a content filter", name)
	case a == directAgent:
		s.Settings[name] = s.own[name]
		s.addSamples(name != "mailbox_transport")
	case usesFilter && isVirtual:
		s.Settings[name] = s.own[name]
	case usesFilter && s.own[name] != "$virtual_transport":
		s.refuse("%s also points to the filter at %s; run: postconf -e '%[1]s = $virtual_transport'", name, s.Filter)
	case a == lmtpAgent && leadsHere(s.all[name], s.lmtpPorts):
		s.Settings[name] = s.own[name]
		s.keepVerification(name)
	}
}

// keepVerification records that probes must keep the present value of a parameter, unless the site has given them their own.
// Postfix has no such parameter for the ways of its local agent.
func (s *search) keepVerification(name string) {
	_, exists := s.all[verifyPrefix+name]
	if exists && s.own[verifyPrefix+name] == "" {
		s.Settings[verifyPrefix+name] = ""
	}
}

func (s *search) refuse(format string, args ...any) {
	s.failures = append(s.failures, fmt.Errorf(format, args...))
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

// leadsHere reports whether an LMTP transport names a Unix socket, or one of some ports of this host.
func leadsHere(transport string, ports []string) bool {
	_, hop, _ := strings.Cut(transport, ":")
	_, port := findLocalHop(transport)
	return strings.HasPrefix(hop, "unix:") || slices.Contains(ports, port)
}

// findLocalHop returns where an LMTP transport connects by TCP (see lmtp(8)). Both results are empty unless that is this host.
func findLocalHop(transport string) (host, port string) {
	_, hop, _ := strings.Cut(transport, ":")
	if strings.HasPrefix(hop, "unix:") {
		return "", ""
	}
	hop = strings.TrimPrefix(hop, "inet:")
	host, port, err := net.SplitHostPort(hop)
	if err != nil {
		host, port = strings.Trim(hop, "[]"), "24"
	}

	host = cmp.Or(host, "localhost")
	probe, err := net.ListenPacket("udp", net.JoinHostPort(host, "0")) // only a local address can be bound
	if err != nil {
		return "", ""
	}
	probe.Close()
	return host, port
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

// addSamples adds the address of one user. Only virtual users have a domain in their name.
func (s *search) addSamples(isVirtual bool) {
	i := slices.IndexFunc(s.users, func(name string) bool { return strings.Contains(name, "@") == isVirtual })
	if i < 0 {
		return
	}
	local, domain, _ := strings.Cut(s.users[i], "@")
	domain = cmp.Or(domain, s.all["myhostname"])
	if !slices.Contains(s.Samples, local+"@"+domain) {
		s.Samples = append(s.Samples, local+"@"+domain)
	}
}

// Transport returns the value of a parameter that tries some servers in the given order. A server is "HOST:PORT".
func Transport(servers []string) string {
	var hops []string
	for _, server := range servers {
		host, port, _ := net.SplitHostPort(server)
		hops = append(hops, "["+host+"]:"+port)
	}
	return "mailraft:" + strings.Join(hops, ", ")
}

// Plan returns the parameters with which all ways lead to a transport. old has the Settings of this search and of earlier ones.
func (w Ways) Plan(old Settings, transport string) Settings {
	plan := Settings{}
	for name := range old {
		verified, isForProbes := strings.CutPrefix(name, verifyPrefix)
		switch {
		case name == translationsList:
			maps.Copy(plan, w.planTranslations())
		case name == recipientLimit && w.SplitsAtDelivery(old):
			plan[name] = memberRecipients
		case name == recipientLimit:
			plan[name] = "1"
		case isForProbes && slices.Contains(tableLists, verified):
			plan[name] = removeTranslators(w.own[verified])
		case isForProbes:
			plan[name] = old.resolve(verified)
		case name == "virtual_transport" && w.Filter != "":
			plan[name] = Transport([]string{w.Filter})
		default:
			plan[name] = transport
		}
	}
	return plan
}

// resolve returns the value of a parameter. If that value only refers to another of these parameters, as in
// "relay_transport = $virtual_transport", it returns the value of the other one.
func (s Settings) resolve(name string) string {
	reference, isReference := strings.CutPrefix(s[name], "$")
	if value := s[strings.Trim(reference, "{}()")]; isReference && value != "" {
		return value
	}
	return s[name]
}

// Connect adds our services to master.cf, and sets the parameters of a plan. The caller must restart Postfix.
func (w Ways) Connect(ctx context.Context, plan Settings) error {
	transport := service
	if w.Filter == "" {
		transport += impatience
	}
	if w.AddsOriginalTo {
		transport += " flags=O"
	}

	for _, entry := range []string{"mailraft/unix=" + transport, NoticeService + "=" + noticeAddress + noticeListener} {
		if err := configure(ctx, "-M", entry); err != nil {
			return err
		}
	}
	return setParameters(ctx, plan)
}

// Disconnect gives the parameters their old values, and removes the transport. The caller must restart Postfix.
func Disconnect(ctx context.Context, old Settings) error {
	own, err := readSettings(ctx, "-n")
	if err != nil {
		return err
	}

	plan := maps.Clone(old)
	for _, list := range tableLists {
		if tables := removeTranslators(own[list]); tables != own[list] {
			plan[list] = tables
		}
	}
	if err := setParameters(ctx, plan); err != nil {
		return err
	}
	return configure(ctx, "-MX", "mailraft/unix")
}

// setParameters sets all values in one step, and then removes the empty ones, because they may refer to each other.
func setParameters(ctx context.Context, plan Settings) error {
	var set, removed []string
	for _, name := range slices.Sorted(maps.Keys(plan)) {
		if plan[name] == "" {
			removed = append(removed, name)
		} else {
			set = append(set, name+"="+plan[name])
		}
	}

	if err := configure(ctx, "-e", set...); err != nil {
		return err
	}
	return configure(ctx, "-X", removed...)
}

func configure(ctx context.Context, flag string, settings ...string) error {
	if len(settings) == 0 {
		return nil
	}
	_, err := program.Run(ctx, "", append([]string{"postconf", flag}, settings...)...)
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
