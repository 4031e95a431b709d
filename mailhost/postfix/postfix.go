// Package postfix reconfigures the local Postfix to send mailbox deliveries
// through the mailraft members instead of straight to Dovecot. It only changes
// final delivery, leaving the site's domains, aliases, filters and outgoing
// mail alone.
//
// Start with [DetectRoutes], which works out how Postfix currently reaches
// Dovecot. [Routes.Plan] computes the new main.cf [Settings], [Routes.Connect]
// applies them, and [Disconnect] restores the originals. The package also has
// health checks, such as [CheckConnected], and functions for inspecting and
// flushing the queue.
//
// The package uses these terms:
//
//   - A route is a main.cf parameter or lookup table entry that sends mail to
//     Dovecot's mailboxes.
//   - Our transport is the "mailraft" SMTP client that we add to master.cf. A
//     value that selects it starts with "mailraft:", which is what
//     Transport(nil) returns.
//   - The originals map each parameter that we change to the value to restore,
//     or to "" if it wasn't set. Adding a key there is what makes Plan set it.
//     Lists of lookup tables, such as transport_maps, are handled separately.
//   - A translator goes in front of a lookup table, and maps its routes to our
//     transport without editing the table (tables.go).
//   - A filter is a proxy, such as spampd, between Postfix and Dovecot. It
//     stays in the path, so the admin must point it at the member (filter.go).
//   - The bounce listener is a local port on which Postfix accepts the member's
//     bounces (bounces.go).
//
// Settings come from postconf in two forms. A variable named all has every
// parameter, expanded and including defaults ("postconf -x"), and tells us what
// Postfix does. One named mainCF has only what's written in main.cf, unexpanded
// ("postconf -n"), and is what we edit and restore.
package postfix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/program"
	"mailraft/internal/system"
)

// siteTransportParameters are the main.cf parameters that can route mail to the mailboxes.
var siteTransportParameters = []string{"virtual_transport", "mailbox_transport", "local_transport", "relay_transport", "fallback_transport"}

// dovecotProgram matches a command that runs Dovecot's local delivery agent.
var dovecotProgram = regexp.MustCompile(`dovecot-lda|dovecot/deliver`)

// verifyPrefix is prepended to a transport or table parameter to override it
// for address verification (reject_unverified_recipient). If verification
// probes go straight to Dovecot's LMTP service, they must keep doing so. The
// members accept any address, so Postfix would otherwise accept mail for
// unknown users and bounce it later.
const verifyPrefix = "address_verify_"

// Settings maps main.cf parameter names to values. An empty value means that
// the parameter isn't set in the file.
type Settings map[string]string

func IsRunning(ctx context.Context) bool {
	_, err := program.Run(ctx, "" /* input */, "postfix", "status")
	return err == nil
}

// HasTransport reports whether master.cf has our transport, which
// [Routes.Connect] adds and [Disconnect] removes.
func HasTransport(ctx context.Context) bool { return hasService(ctx, "mailraft/unix") }

// SwallowsMail reports whether the sendmail program at the given path belongs
// to a stopped Postfix, in which case it accepts mail but doesn't send it.
func SwallowsMail(ctx context.Context, sendmail string) bool {
	postfixSendmail, err := program.Run(ctx, "", "postconf", "-dh", "sendmail_path")
	belongsToPostfix := err == nil && strings.TrimSpace(postfixSendmail) == sendmail
	return belongsToPostfix && !IsRunning(ctx)
}

// Routes describes the ways in which Postfix delivers to Dovecot's mailboxes.
type Routes struct {
	// Originals maps the main.cf parameters that Plan must set to the values to
	// restore on uninstall, with "" for a parameter that wasn't set. Besides
	// routes, it has any supporting parameters that they need, such as a
	// recipient limit. It omits the lists of lookup tables (tableParameters),
	// since Disconnect can restore those by removing our translators.
	Originals Settings
	Filter    string // host:port of a filtering proxy, such as spampd, between Postfix and Dovecot; empty if none
	// SampleRecipients are recipient addresses in the form that Postfix will pass on.
	// The caller should check that Dovecot accepts them over LMTP, which looks
	// up users differently from the current delivery agent. There are none if
	// Postfix already uses LMTP.
	SampleRecipients []string
	// GuessedRecipients stand in for samples if a username has no domain and we
	// can't find its address. They may not exist, since a login can differ from
	// the local part, so it proves nothing if Dovecot rejects them.
	GuessedRecipients []string

	Delimiters       string // recipient_delimiter: characters that start an address extension
	FilesByExtension bool   // dovecot-lda stores mail for anna+lists in the folder "lists"; the caller should check that LMTP will too

	// AddsOriginalTo and AddsDeliveredTo report whether any route adds the
	// X-Original-To and Delivered-To headers (see delivery.go). Routes that
	// already use our transport don't count, so the caller must save
	// AddsOriginalTo between runs, and set it again before calling Plan or
	// Connect.
	AddsOriginalTo, AddsDeliveredTo bool

	// UnknownPipes are the transports that hand users' mail to a program we
	// don't recognize. We leave them alone, since that may be an autoresponder
	// or a list manager. But it may also store mail, so tell the admin.
	UnknownPipes []string
	// Notes warn the admin about settings that may not work as they did on a
	// single server.
	Notes []string
	// UnknownForms has an error, with the fix, for each part of a route that
	// we don't know to behave the same over LMTP. Plan replaces such a route
	// all the same.
	UnknownForms []error

	bypass      error               // describes a route in a lookup table that isn't translated yet
	mainCF      Settings            // parameters set in main.cf, unexpanded
	tableRoutes map[string][]string // transports to Dovecot found in lookup tables, keyed by a parameter such as transport_maps
	usesVirtual bool                // a route delivers with virtual(8)

	messageSizeLimit string // message_size_limit, expanded
}

// An agent is a kind of Postfix delivery agent.
type agent int

const (
	otherAgent   agent = iota // doesn't deliver to the mailboxes
	lmtpAgent                 // lmtp(8)
	directAgent               // dovecot-lda or virtual(8)
	wrappedAgent              // dovecot-lda run by another program, such as a spam filter
	pipeAgent                 // pipe(8) with any other program, which may or may not deliver to the mailboxes
)

// A detector holds the state of one DetectRoutes call. It builds up the
// embedded Routes, and collects the routes that can't be replaced in errs.
type detector struct {
	Routes
	all              Settings // every parameter, expanded, including defaults
	overrides        Settings // the "-o" options in master.cf, keyed by SERVICE/TYPE/PARAMETER
	users, listeners []string
	errs             []error
}

// DetectRoutes returns the routes by which Postfix delivers to the given
// Dovecot users. listeners are the ports and absolute socket paths of Dovecot's
// LMTP service. Parameters that already select our transport aren't included,
// so the caller must save Originals between runs.
//
// The error lists every route that mailraft can't replace, such as one that
// does more than store mail. The remaining routes are still returned.
func DetectRoutes(ctx context.Context, users, listeners []string) (Routes, error) {
	all, err := readPostconf(ctx, "-x")
	mainCF, mainCFErr := readPostconf(ctx, "-n")
	overrides, overridesErr := readPostconf(ctx, "-Px")
	if err := cmp.Or(err, mainCFErr, overridesErr); err != nil {
		return Routes{}, err
	}
	s := &detector{all: all, overrides: overrides, users: users, listeners: listeners}
	s.Routes = Routes{Originals: Settings{}, Filter: all.detectFilter(ctx, listeners), mainCF: mainCF, tableRoutes: map[string][]string{}}

	s.Delimiters, s.messageSizeLimit = all["recipient_delimiter"], all["message_size_limit"]

	// Without a mailbox_transport, local(8) delivers to system users itself, so
	// its mailbox_command is what we need to inspect.
	usesLocal := strings.HasPrefix(all["local_transport"], "local") && all["mailbox_transport"] == ""
	for _, name := range siteTransportParameters {
		if name == "mailbox_transport" && usesLocal {
			s.inspectLocalAgent(ctx)
		} else {
			s.addParameter(ctx, name, all.classifyTransport(ctx, all[name]))
		}
		if _, isReplaced := s.Originals[name]; isReplaced {
			s.inspectService(ctx, all[name], nil /* keys */)
		}
	}
	for _, param := range tableParameters {
		s.inspectTables(ctx, param)
	}
	s.checkContentFilters(ctx)
	s.noteHostnameDomains()
	if dirs := all["multi_instance_directories"]; dirs != "" {
		s.addNote(fmt.Sprintf("mailraft ignores the other Postfix instances (%s). Their queues are not mirrored, "+
			"and they must pass mail for your users to the main instance rather than to Dovecot.", dirs))
	}
	return s.Routes, errors.Join(s.errs...)
}

// inspectLocalAgent checks how local(8) delivers to system users. We can
// override that by setting mailbox_transport, which takes precedence over
// mailbox_command.
func (s *detector) inspectLocalAgent(ctx context.Context) {
	a := classifyCommand(s.all["mailbox_command"])
	s.addParameter(ctx, "mailbox_transport", a)
	if a == directAgent {
		s.inspectLDA("mailbox_command", s.all["mailbox_command"])
		s.checkLocalOverrides(ctx)
	}

	i := slices.IndexFunc(s.users, func(name string) bool {
		_, err := system.LookupUser(name)
		return err == nil
	})
	// If local(8) doesn't use Dovecot, that only matters when one of Dovecot's
	// users is also a system user, whose mail would bypass the members.
	if a == otherAgent && i >= 0 {
		s.reject("Postfix or procmail delivers directly to system users such as %s, even on the passive server; hide them from Dovecot, "+
			"or replace that delivery method with: postconf -e mailbox_command=/usr/lib/dovecot/dovecot-lda && postfix reload", s.users[i])
		s.addSampleRecipient(ctx, false /* isVirtual */) // so that the caller can report LMTP problems with this user in the same run
	}
}

// addParameter adds the named transport parameter to s.Originals if its agent,
// a, delivers to this host's Dovecot. If the parameter can't safely be
// replaced, it records an error instead. It ignores other destinations, such as
// a remote LMTP server.
//
// Only virtual_transport may point to the filtering proxy directly. Any other
// parameter that uses the proxy must be set to $virtual_transport. It then
// follows our change, so it isn't added.
func (s *detector) addParameter(ctx context.Context, name string, a agent) {
	isVirtual := name == "virtual_transport"
	// JoinHostPort never returns "", so usesFilter is false if there's no filter.
	usesFilter := a == lmtpAgent && net.JoinHostPort(localNextHop(s.all[name])) == s.Filter

	switch {
	case a == pipeAgent:
		s.addUnknownPipe(s.all[name])
	case a == wrappedAgent:
		s.reject("mail passes through another program on its way to dovecot-lda, and %s = mailraft would bypass it; "+
			"run that program as a milter or a content filter", name)
	case a == directAgent:
		s.Originals[name] = s.mainCF[name]
		// mailbox_transport serves system users, and the others serve virtual ones.
		s.addSampleRecipient(ctx, name != "mailbox_transport")
	case usesFilter && isVirtual:
		s.Originals[name] = s.mainCF[name]
		s.noteLostVerification(name)
	case usesFilter && s.mainCF[name] != "$virtual_transport":
		s.reject("%s also points to the filter at %s; run: postconf -e '%[1]s = $virtual_transport'", name, s.Filter)
	case a == lmtpAgent && s.all.isLocalDovecot(s.all[name], s.listeners):
		s.Originals[name] = s.mainCF[name]
		s.preserveVerification(name)
	case a == lmtpAgent && socketPath(s.all[name]) != "":
		// This is probably a filter. Replacing the route would skip it, and
		// leaving the route alone would let it deliver to the passive Dovecot.
		s.reject("%s delivers to %s, which is not one of Dovecot's LMTP sockets; "+
			"run that program as a milter or a content filter, or reach it over TCP", name, socketPath(s.all[name]))
	}
}

// inspectService examines the master.cf entry of a transport to Dovecot that
// we're going to replace. It does nothing if there's no such entry. keys are
// the lookup table keys that select the transport, if any.
func (s *detector) inspectService(ctx context.Context, transport string, keys []string) {
	name, _, _ := strings.Cut(transport, ":")
	name = cmp.Or(name, "local") // without mailbox_transport, local(8) runs mailbox_command
	entry, _ := program.Run(ctx, "" /* input */, "postconf", "-M", name+"/unix")
	fields := strings.Fields(entry)
	if len(fields) <= commandColumn {
		return
	}

	s.recordAddedHeaders(name, fields[commandColumn], entry)
	s.usesVirtual = s.usesVirtual || fields[commandColumn] == "virtual"

	// A translated route no longer runs its service, so settings added since
	// then don't matter. But LMTP must still file by extension if it did.
	switch {
	case s.isTranslated(transport):
		s.inspectLDAOptions(entry)
	case fields[commandColumn] == "lmtp":
		s.inspectLMTPClient(name)
	case fields[commandColumn] == "pipe":
		s.inspectPipe(transport, entry, keys)
	}
}

// reachesDovecot reports whether a transport stores mail in this host's
// mailboxes without passing it through another program.
func (s *detector) reachesDovecot(ctx context.Context, transport string) bool {
	a := s.all.classifyTransport(ctx, transport)
	return a == directAgent || a == lmtpAgent && s.all.isLocalDovecot(transport, s.listeners)
}

// preserveVerification arranges for address verification probes to keep using
// the named parameter's current value, unless the site already routes them
// separately. It lists the address_verify_ counterpart in s.Originals, which
// makes Plan set it. Parameters of local(8), such as mailbox_transport, have no
// such counterpart, so they only get a note.
func (s *detector) preserveVerification(name string) {
	_, exists := s.all[verifyPrefix+name]
	// A reference, such as the default $virtual_transport, would follow our change.
	override := s.mainCF[verifyPrefix+name]
	isReference := strings.Contains(override, "$") && s.all[verifyPrefix+name] == s.all[name]
	if exists && (override == "" || isReference) {
		s.Originals[verifyPrefix+name] = override
		return
	}
	s.noteLostVerification(name)
}

func (s *detector) reject(format string, args ...any) {
	s.errs = append(s.errs, fmt.Errorf(format, args...))
}

func (s *detector) addNote(note string) {
	if !slices.Contains(s.Notes, note) {
		s.Notes = append(s.Notes, note)
	}
}

// classifyTransport returns the kind of agent behind a "service:nexthop" value,
// judging by the service's command in master.cf. Our own transport is an
// otherAgent.
func (all Settings) classifyTransport(ctx context.Context, transport string) agent {
	name, _, _ := strings.Cut(transport, ":")
	// An unknown service is classified as otherAgent. Use a placeholder for an
	// empty name, which would make postconf sleep for a second before failing.
	entry, _ := program.Run(ctx, "", "postconf", "-M", cmp.Or(name, "none")+"/unix")
	switch fields := strings.Fields(entry); {
	case len(fields) <= commandColumn:
		return otherAgent
	case fields[commandColumn] == "lmtp":
		return lmtpAgent
	case fields[commandColumn] == "virtual" && all["virtual_mailbox_maps"] != "":
		return directAgent
	}

	_, command, isPipe := strings.Cut(entry, "argv=")
	a := classifyCommand(command)
	if isPipe && a == otherAgent {
		return pipeAgent
	}
	return a
}

// isLocalDovecot reports whether an LMTP transport points to one of Dovecot's
// listeners on this host.
func (all Settings) isLocalDovecot(transport string, listeners []string) bool {
	socket := socketPath(transport)
	if socket == "" {
		_, port := localNextHop(transport)
		return slices.Contains(listeners, port)
	}

	// A relative path starts at the queue directory, and so does an absolute
	// one if lmtp(8) is chrooted.
	inQueue := path.Join(all["queue_directory"], socket)
	return slices.ContainsFunc(listeners, func(listener string) bool {
		return isSameFile(listener, inQueue) || path.IsAbs(socket) && isSameFile(listener, socket)
	})
}

// socketPath returns the Unix socket that an LMTP transport points to, or "".
func socketPath(transport string) string {
	_, socket, _ := strings.Cut(transport, ":unix:")
	return socket
}

// isSameFile reports whether two paths are equal or lead to the same file, as
// they do under /var/run and /run.
func isSameFile(a, b string) bool {
	infoA, errA := system.Stat(a)
	infoB, errB := system.Stat(b)
	return a == b || errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// localNextHop returns the TCP destination of an LMTP transport if it's on this
// host. Otherwise both results are empty. The port defaults to 24, as in
// lmtp(8).
func localNextHop(transport string) (host, port string) {
	if socketPath(transport) != "" {
		return "", ""
	}
	_, hop, _ := strings.Cut(transport, ":")
	hop = strings.TrimPrefix(hop, "inet:")
	host, port, err := net.SplitHostPort(hop)
	if err != nil {
		host, port = strings.Trim(hop, "[]"), "24"
	}

	host = cmp.Or(host, "localhost")
	addrs, _ := net.LookupIP(host) // Postfix can't reach an unresolvable name either
	if !slices.ContainsFunc(addrs, isOwnAddress) {
		return "", ""
	}
	return host, port
}

// isOwnAddress reports whether addr belongs to this host. Binding to it would
// prove nothing, because sites with a floating IP often set ip_nonlocal_bind.
func isOwnAddress(addr net.IP) bool {
	networks, _ := system.InterfaceAddrs()
	return addr.IsLoopback() || addr.IsUnspecified() || slices.ContainsFunc(networks, func(network net.Addr) bool {
		own, _, _ := strings.Cut(network.String(), "/")
		return own == addr.String()
	})
}

// classifyCommand returns the kind of agent for a delivery command line,
// depending on whether dovecot-lda is the program, one of its arguments, or
// absent.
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

// Transport returns a transport value that makes our SMTP client try servers in
// order, such as "mailraft:[127.0.0.1]:2525, [192.0.2.12]:2525". Each server is
// given as host:port. Transport(nil) returns just "mailraft:", the prefix by
// which we recognize our transport.
func Transport(servers []string) string {
	var hops []string
	for _, server := range servers {
		host, port, _ := net.SplitHostPort(server)
		hops = append(hops, "["+host+"]:"+port)
	}
	return "mailraft:" + strings.Join(hops, ", ")
}

// Plan returns the main.cf settings that redirect every route to transport.
// originals holds the parameters to change and their original values:
// r.Originals, merged with those saved by earlier runs.
func (r Routes) Plan(originals Settings, transport string) Settings {
	plan := Settings{}
	for name := range originals {
		baseName, isForProbes := strings.CutPrefix(name, verifyPrefix)
		switch {
		case name == translationsParameter:
			// This key is present if a lookup table has routes to Dovecot.
			maps.Copy(plan, r.planTranslations())
		case name == recipientLimitParameter && r.MembersSplitRecipients(originals):
			// This key is present if preserving a header, such as Delivered-To,
			// requires that Dovecot get one recipient per transaction.
			plan[name] = memberMaxRecipients
		case name == recipientLimitParameter:
			plan[name] = "1"
		case isForProbes && slices.Contains(tableParameters, baseName):
			// Verification probes must still reach Dovecot, so they get the
			// site's tables without our translators or, in the next case, the
			// original transport.
			plan[name] = removeTranslators(r.mainCF[baseName])
		case isForProbes:
			plan[name] = originals.resolve(baseName)
		case name == "virtual_transport" && r.Filter != "":
			// Keep sending to the filter, which will relay to the member.
			plan[name] = Transport([]string{r.Filter})
		default:
			plan[name] = transport
		}
	}
	return plan
}

// resolve returns the value of the named parameter, following one level of
// reference to another parameter in s, as in "relay_transport =
// $virtual_transport". Plan needs this because the parameter referred to will
// select our transport, so copying the reference would send verification probes
// to the members.
func (s Settings) resolve(name string) string {
	reference, isReference := strings.CutPrefix(s[name], "$")
	if value := s[strings.Trim(reference, "{}()")]; isReference && value != "" {
		return value
	}
	return s[name]
}

// Connect adds our transport to master.cf, along with a listener that accepts
// bounces from the local member unless that's on port 25, and applies plan to
// main.cf. The caller must restart Postfix.
func (r Routes) Connect(ctx context.Context, plan Settings) error {
	for _, entry := range r.serviceEntries(plan) {
		if err := configure(ctx, "-M", entry); err != nil {
			return err
		}
	}
	return setParameters(ctx, plan)
}

// Pending returns the part of plan that main.cf doesn't have yet, and the names
// of our master.cf services that are missing or differ. If both are empty,
// Connect would change nothing.
func (r Routes) Pending(ctx context.Context, plan Settings) (settings Settings, services []string) {
	isSame := func(a, b string) bool { return slices.Equal(strings.Fields(a), strings.Fields(b)) } // postconf adjusts the spacing

	settings = maps.Clone(plan)
	maps.DeleteFunc(settings, func(name, value string) bool { return isSame(value, r.mainCF[name]) })
	for _, entry := range r.serviceEntries(plan) {
		name, want, _ := strings.Cut(entry, "=")
		if got, _ := program.Run(ctx, "", "postconf", "-M", name); !isSame(got, want) {
			services = append(services, name)
		}
	}
	return settings, services
}

// Disconnect restores the main.cf values in originals, which must not be nil,
// and removes our transport and translators. It leaves the bounce listener in
// place; see [RemoveBounceListener]. The caller must restart Postfix.
func Disconnect(ctx context.Context, originals Settings) error {
	mainCF, err := readPostconf(ctx, "-n")
	if err != nil {
		return err
	}

	plan := maps.Clone(originals)
	for _, param := range tableParameters {
		if tables := removeTranslators(mainCF[param]); tables != mainCF[param] {
			plan[param] = tables
		}
	}
	if err := setParameters(ctx, plan); err != nil {
		return err
	}
	return configure(ctx, "-MX", "mailraft/unix")
}

// setParameters applies plan to main.cf, removing parameters with empty values.
// Parameters may refer to each other, so it sets them all in a single edit
// before removing any.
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

// configure runs postconf with flag and settings. It does nothing if settings is empty.
func configure(ctx context.Context, flag string, settings ...string) error {
	if len(settings) == 0 {
		return nil
	}
	_, err := program.Run(ctx, "", append([]string{"postconf", flag}, settings...)...)
	return err
}

// readPostconf runs postconf with flag and parses its "name = value" output. We
// use -n for the parameters set in main.cf, -x for all parameters with
// variables expanded, and -Px for the overrides in master.cf.
func readPostconf(ctx context.Context, args ...string) (Settings, error) {
	out, err := program.Run(ctx, "", append([]string{"postconf"}, args...)...)
	found := Settings{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(line, " =")
		found[name] = strings.TrimSpace(value)
	}
	return found, err
}
