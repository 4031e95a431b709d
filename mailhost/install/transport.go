package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
)

// This file reroutes Postfix's mailbox deliveries from Dovecot to the members,
// and restores the original routing on disconnect.
//
// We point every route (see package postfix) at our own transport, which
// delivers to the local member or else to the other server's.
//
// h.saved.PostfixOriginals comes from recordRoutes, or from the other server in
// the token for "host join". If it's empty, we leave Postfix alone. That's an
// error if Postfix receives the mail from the Internet (isBehindPostfix), but
// not if the member listens on port 25 itself.

// checkPostfixRoutes returns every problem that would prevent connecting
// Postfix. It changes nothing and doesn't need a running member. If Postfix is
// stopped, it returns nil and leaves checkServer to decide whether that
// matters.
func (h *host) checkPostfixRoutes() error {
	if !postfix.IsRunning(h.ctx) {
		return nil
	}

	users, _ := h.listRecipients() // checkDovecot reports any error
	routes, err := postfix.DetectRoutes(h.ctx, users, h.dovecot.ListLMTPListeners())
	// An error about one route doesn't stop DetectRoutes from returning the
	// others. routes.Originals only has those that still lead to Dovecot. Any
	// that an earlier run redirected are in h.saved.PostfixOriginals.
	hasNoRoute := h.isBehindPostfix() && len(routes.Originals)+len(h.saved.PostfixOriginals) == 0
	if err == nil && hasNoRoute {
		err = errNoRoute
	}

	// The members deliver to the lowercase form of an address, so check that
	// this works for every user, and that every address has one. Do so only
	// during the initial installation, when nothing has been saved yet, because
	// one new user must not block a repair or a replacement.
	if len(routes.Originals) > 0 && len(h.saved.PostfixOriginals) == 0 {
		err = errors.Join(err, h.dovecot.CheckLowerCase(h.ctx, users),
			h.checkVirtualMailboxes(routes, users), h.checkGuessedRecipients(routes))
	}
	// If Postfix adds a Delivered-To header now, Dovecot must add it once we've
	// rerouted the mail.
	if routes.AddsDeliveredTo {
		err = errors.Join(err, h.dovecot.CheckDeliveredTo())
	}
	if routes.FilesByExtension {
		err = errors.Join(err, h.dovecot.CheckFilesByExtension())
	}
	if movesToLMTP := len(routes.SampleRecipients)+len(routes.GuessedRecipients) > 0; movesToLMTP {
		err = errors.Join(err, h.dovecot.CheckLMTP(h.ctx, routes.SampleRecipients, routes.Delimiters))
	}
	if h.isBehindPostfix() {
		err = errors.Join(err, postfix.CheckBouncePort(h.ctx))
	} else if routes.Filter != "" {
		// The filter hides the members' port from Postfix's settings, so we'd
		// take this for a pair behind Postfix (see postfix.IsStandalone).
		err = errors.Join(err, h.warnIfInstalled(fmt.Errorf("virtual_transport uses the filter at %s, which is not supported when "+
			"the members listen on port 25; point it at Dovecot's LMTP service, and run the filter as a milter", routes.Filter)))
	}
	return errors.Join(err, h.warnIfInstalled(errors.Join(routes.UnknownForms...)))
}

// checkVirtualMailboxes returns an error if replacing virtual(8) would make mail
// bounce. If we can't tell, the admin has to check and confirm.
func (h *host) checkVirtualMailboxes(routes postfix.Routes, users []string) error {
	unverified, err := routes.CheckVirtualMailboxes(h.ctx, users)
	if err != nil || len(unverified) == 0 || h.hasConfirmedVirtualUsers() {
		return err
	}
	return fmt.Errorf("the addresses in %s are not verified, because Postfix can't list them, and mail will bounce for any that "+
		`"doveadm user '*'" doesn't show; turn those into aliases, then add --confirm %s`,
		strings.Join(unverified, " and "), strings.Join(append(slices.Clone(h.Confirmations), confirmVirtualUsers), ","))
}

// checkGuessedRecipients asks the admin to try a real address and confirm, if
// Dovecot doesn't know the ones that we had to guess.
func (h *host) checkGuessedRecipients(routes postfix.Routes) error {
	err := h.dovecot.CheckGuessedAddresses(h.ctx, routes.GuessedRecipients)
	if err == nil || h.hasConfirmedVirtualUsers() {
		return nil
	}
	return fmt.Errorf(`%w; if that works, add --confirm %s; otherwise see "Usernames without a domain" in docs/pair/installers.md`,
		err, strings.Join(append(slices.Clone(h.Confirmations), confirmVirtualUsers), ","))
}

func (h *host) hasConfirmedVirtualUsers() bool {
	wasConfirmed := h.saved.Pairing != nil && slices.Contains(h.saved.Pairing.Confirmations, confirmVirtualUsers)
	return wasConfirmed || slices.Contains(h.Confirmations, confirmVirtualUsers)
}

var errNoRoute = errors.New("the Postfix service is stopped or does not deliver to Dovecot on this host; " +
	"start it and set virtual_transport or mailbox_transport")

// listRecipients returns Dovecot's users. postfix.DetectRoutes uses the first
// suitable entry as a sample recipient, so we prepend an account that Dovecot
// can look up (one that isn't disabled), if we find one.
func (h *host) listRecipients() ([]string, error) {
	users, err := h.dovecot.Server().ListUsers(h.ctx)
	for _, name := range dovecot.SampleUsers(users) {
		if _, lookupErr := h.dovecot.Server().Doveadm(h.ctx, "user", "-u", "--", name); lookupErr == nil {
			return append([]string{name}, users...), err
		}
	}
	return users, err
}

func (h *host) detectRoutes() (postfix.Routes, error) {
	users, err := h.listRecipients()
	if err != nil {
		return postfix.Routes{}, err
	}
	routes, err := postfix.DetectRoutes(h.ctx, users, h.dovecot.ListLMTPListeners())
	if err != nil {
		return routes, ConfigError{err}
	}
	return routes, nil
}

// recordRoutes finds the Postfix parameters that deliver to Dovecot and adds
// their values to h.saved.PostfixOriginals, alongside those saved by an earlier
// run or by the other server. The caller must then call h.save.
func (h *host) recordRoutes() error {
	if postfix.IsRunning(h.ctx) {
		routes, err := h.detectRoutes()
		if err != nil {
			return err
		}
		if err := h.checkLMTPListening(); err != nil {
			return ConfigError{err}
		}
		for _, transport := range routes.UnknownPipes {
			h.printf("Note: Postfix passes some mail to a program through transport %s. If that program stores it in mailboxes, "+
				"it bypasses mailraft, so route that mail to Dovecot instead.\n", transport)
		}
		for _, note := range routes.Notes {
			h.printf("Note: %s\n", note)
		}

		// Detected values override saved ones. If another tool has reset a
		// parameter since we changed it, Disconnect should restore the newer
		// value.
		all := postfix.Settings{}
		maps.Copy(all, h.saved.PostfixOriginals)
		maps.Copy(all, routes.Originals)
		h.saved.PostfixOriginals = all
		h.saved.AddsOriginalTo = h.saved.AddsOriginalTo || routes.AddsOriginalTo
	}
	if h.isBehindPostfix() && len(h.saved.PostfixOriginals) == 0 {
		return errNoRoute
	}
	return nil
}

// checkLMTPListening returns an error unless Dovecot is listening on the LMTP
// port that the members use.
func (h *host) checkLMTPListening() error {
	addr := net.JoinHostPort(h.Servers.Self().Addr, strconv.Itoa(h.dovecot.LMTPPort))
	c, err := system.DialWith(new(net.Dialer), context.Background(), "tcp", addr)
	if err != nil {
		return fmt.Errorf("cannot connect to Dovecot: %w; check that it is running and listening for LMTP on that address", err)
	}
	return c.Close()
}

// connectPostfix configures Postfix to deliver to the local member, falling
// back to the other server's, which listens on the same port. It does nothing
// if recordRoutes found no routes to redirect.
func (h *host) connectPostfix() error {
	if len(h.saved.PostfixOriginals) == 0 {
		return nil
	}
	routes, err := h.detectRoutes()
	if err != nil {
		return err
	}
	// Our transport must add an X-Original-To header if the original ones did.
	// Use the saved answer, since a rerun can't detect it.
	routes.AddsOriginalTo = h.saved.AddsOriginalTo
	// Dovecot only adds a Delivered-To header if it gets one recipient at a
	// time. If the site relies on that header, the members normally split each
	// message by recipient. With a content filter or X-Original-To, the plan
	// below makes Postfix do it instead.
	if routes.MembersSplitRecipients(h.saved.PostfixOriginals) {
		if err := h.deliverOneRecipientAtATime(); err != nil {
			return err
		}
	}

	members := h.listMemberAddrs()
	plan := routes.Plan(h.saved.PostfixOriginals, postfix.Transport(members))
	settings, services := routes.Pending(h.ctx, plan)
	h.noteChange(len(settings)+len(services) > 0)
	for _, name := range services {
		fmt.Fprintf(h.Out, "Postfix: set the %s service in master.cf\n", name)
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(h.Out, "Postfix: set %s = %s in main.cf\n", name, settings[name])
	}

	if !h.IsDryRun {
		if err := routes.Connect(h.ctx, plan); err != nil {
			return err
		}
	}

	// Restart Postfix to apply the new master.cf and main.cf. While the other
	// server is being replaced, only reload it: just the fallback address has
	// changed, and a restart would interrupt the only server that's accepting
	// mail.
	verb := "restart"
	if h.isReplacing {
		verb = "reload-or-restart"
	}
	if err := h.runSystemctl(verb, "postfix"); err != nil {
		return err
	}

	// A filter passes on its backend's replies. The members speak SMTP and
	// Dovecot speaks LMTP, so the reply to EHLO tells us where it currently
	// delivers.
	if routes.Filter != "" && postfix.ProbeFilter(routes.Filter) != postfix.SMTPBackend {
		h.printf("ACTION REQUIRED: mail will stay queued in Postfix until you configure the filter at %s "+
			"to deliver to %s instead of Dovecot\n"+
			"(spampd: DESTPORT in /etc/default/spampd) and restart it. Once it is up, run: postqueue -f\n\n", routes.Filter, members[0])
	}
	h.noteSizeLimit(routes.MaxMessageSize())
	if !h.isBehindPostfix() { // the members send their own bounces
		h.println(`Note: Postfix passes local mail for your users to the members, so "mailraft directory" must list their addresses.`)
		return nil
	}
	return h.routeBounces()
}

// listMemberAddrs returns the host:port of the local member and of the other
// server's. We reach the local one at the address it listens on, or over
// loopback if its configuration only gives a port.
func (h *host) listMemberAddrs() []string {
	listenHost, _, _ := net.SplitHostPort(h.memberConfig.Values.SMTP.Listen)
	return []string{net.JoinHostPort(cmp.Or(listenHost, "127.0.0.1"), h.SMTPPort), net.JoinHostPort(h.Servers.Peer().Addr, h.SMTPPort)}
}

// noteSizeLimit prints a note if Postfix accepts messages that are too large
// for the members. We leave the choice of limit to the admin, since a higher
// one lets a single message use more disk space on both servers.
func (h *host) noteSizeLimit(postfixLimit int64) {
	const parameter = "message-size-max"
	var params api.List[api.Parameter]
	_ = h.Member.Get(h.ctx, "/v1/parameters", url.Values{"name": {parameter}}, &params) // a note isn't worth failing for

	for _, p := range params.Items {
		if limit, err := mail.ParseSize(p.Value); p.Name == parameter && err == nil && postfixLimit > limit {
			h.printf("Note: Postfix accepts messages larger than mailraft's limit of %s. They will stay queued until they bounce. "+
				"Set message_size_limit to at most %d on both servers, or run: mailraft config set %s=SIZE\n", p.Value, limit, parameter)
		}
	}
}

// recordFilterUsers sets h.saved.HasFilter, and stores the system users that
// run the content filter in h.saved.FilterUsers. The firewall lets those users
// reach the member while HasFilter is set, even if the filter is temporarily
// stopped. The caller must then call h.save.
func (h *host) recordFilterUsers() {
	// DetectFilter returns "" if there's no filter, which makes SplitHostPort fail.
	_, port, err := net.SplitHostPort(postfix.DetectFilter(h.ctx, h.dovecot.ListLMTPListeners()))
	if err != nil || !h.isBehindPostfix() {
		h.saved.HasFilter = false
		return
	}

	// A compromised webmail account could bind a stopped filter's port and so
	// gain access to the member. We therefore show the admin which user we
	// allow on the first run, and require confirmation for any later change.
	uids := h.listenerUIDs(port)
	names, confirmation := joinUsernames(uids), "filter-"+joinUsernames(uids)
	switch {
	case len(uids) == 0 || slices.Equal(uids, h.saved.FilterUsers):
		// The filter is stopped or unchanged.
	case len(h.saved.FilterUsers) == 0 || slices.Contains(h.Confirmations, confirmation):
		h.saved.FilterUsers = uids
		h.printf("Note: the filter on port %s runs as %s, so that user is allowed to submit mail to mailraft.\n", port, names)
	default:
		h.printf("WARNING: user %s is listening on filter port %s, but the filter used to run as %s. Check the process with \"ss -ltnp\". "+
			"If it is your filter, mail will stay queued until you run: mailraft host firewall --confirm %s\n",
			names, port, joinUsernames(h.saved.FilterUsers), confirmation)
	}
	h.saved.HasFilter = true
}

// listenerUIDs returns the sorted uids of the processes listening on port, or
// nil if ss fails.
func (h *host) listenerUIDs(port string) []int {
	var users []int
	listeners, _ := program.Run(h.ctx, "" /* input */, "ss", "-Hltnp", "sport = :"+port)
	for _, match := range listeningProcess.FindAllStringSubmatch(listeners, -1) {
		if info, err := system.Stat("/proc/" + match[1]); err == nil {
			users = append(users, int(info.Sys().(*syscall.Stat_t).Uid))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(users)))
}

// joinUsernames formats uids as a single word, such as "root+spampd". A uid
// without a name is shown as a number.
func joinUsernames(uids []int) string {
	var names []string
	for _, uid := range uids {
		name := strconv.Itoa(uid)
		if found, err := system.LookupUserID(name); err == nil {
			name = found.Username
		}
		names = append(names, name)
	}
	return strings.Join(names, "+")
}

// listeningProcess matches the PIDs in ss output such as
// users:(("spampd",pid=812,fd=5)).
var listeningProcess = regexp.MustCompile(`,pid=(\d+),`)

// routeBounces makes each member send its bounces and other delivery status
// notifications through the Postfix on its own host, unless the admin has
// already chosen a next hop.
//
// The parameter is cluster-wide and also applies to alerts, so the witness will
// use it too, even though it has no Postfix. That rarely matters. The witness
// delivers no mail and so generates no bounces, and it only sends alerts when
// no other member can be the leader.
func (h *host) routeBounces() error {
	const parameter = "notification-next-hop"
	var params api.List[api.Parameter]
	if err := h.Member.Get(h.ctx, "/v1/parameters", url.Values{"name": {parameter}}, &params); err != nil {
		return fmt.Errorf("cannot read %s: %w", parameter, err)
	}

	if slices.ContainsFunc(params.Items, func(p api.Parameter) bool { return p.Value != "" }) {
		return nil
	}
	req := &api.ParameterRequest{Set: map[string]string{parameter: postfix.BounceHop}}
	return h.changeBoundary("set "+parameter+" to "+postfix.BounceHop, "/v1/parameters", req)
}

// disconnectPostfix restores the main.cf values from before "host connect", so
// that Postfix delivers straight to Dovecot again. It leaves
// h.saved.PostfixOriginals set, which tells closeBouncePort that we changed
// Postfix. It ignores h.IsDryRun, since "host disconnect" has no dry run.
func (h *host) disconnectPostfix() error {
	if len(h.saved.PostfixOriginals) == 0 {
		return nil
	}

	// A filter with an SMTP backend still points at the member. The member
	// would reject the LMTP that Postfix is about to use again, and mail would
	// bounce.
	filter := postfix.DetectFilter(h.ctx, h.dovecot.ListLMTPListeners())
	if filter != "" && postfix.ProbeFilter(filter) == postfix.SMTPBackend {
		return fmt.Errorf("first point the filter at %s back to Dovecot and restart it; "+
			"mail will then stay queued until you rerun this command", filter)
	}

	h.println("Postfix: remove the mailraft service from master.cf, and restore in main.cf:")
	for _, name := range slices.Sorted(maps.Keys(h.saved.PostfixOriginals)) {
		h.printf("+ %s = %s\n", name, cmp.Or(h.saved.PostfixOriginals[name], "(default)"))
	}
	if err := postfix.Disconnect(h.ctx, h.saved.PostfixOriginals); err != nil {
		return err
	}
	if err := h.runSystemctl("try-restart", "postfix"); err != nil { // closes its sessions with the members
		return err
	}
	_ = h.runProgram("postqueue", "-f") // retry mail deferred by the filter; fails if Postfix is stopped
	return nil
}

// closeBouncePort removes the Postfix listener that receives the members'
// bounces, if we added one. It's a separate step after disconnectPostfix,
// because the members can generate bounces until their queues are empty.
func (h *host) closeBouncePort() error {
	if len(h.saved.PostfixOriginals) == 0 {
		return nil
	}
	if err := postfix.RemoveBounceListener(h.ctx); err != nil {
		return err
	}
	return h.runSystemctl("try-restart", "postfix")
}
