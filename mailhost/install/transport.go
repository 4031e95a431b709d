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
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
)

// This file reroutes Postfix's mailbox deliveries from Dovecot to the members,
// and restores the original routing on disconnect.

// checkTransports returns every problem that would prevent connecting Postfix.
// It changes nothing and doesn't need a running member.
func (h *host) checkTransports() error {
	if !postfix.IsRunning(h.ctx) {
		return nil
	}

	users, _ := h.listRecipients() // checkDovecot reports any error
	paths, err := postfix.DetectRoutes(h.ctx, users, h.setup.ListLMTPPorts())
	noTransport := h.isBehindPostfix() && len(paths.Settings)+len(h.saved.Postfix) == 0
	if err == nil && noTransport {
		err = errNoTransport
	}

	// Check usernames only during the initial installation. One new user must
	// not block a repair or a replacement.
	if len(paths.Settings) > 0 && len(h.saved.Postfix) == 0 {
		err = errors.Join(err, h.setup.CheckLowerCase(h.ctx, users))
	}
	if paths.AddsDeliveredTo {
		err = errors.Join(err, h.setup.CheckDeliveredTo())
	}
	return errors.Join(err, h.setup.CheckLMTP(h.ctx, paths.Samples, paths.Delimiters), postfix.CheckBouncePort(h.ctx))
}

var errNoTransport = errors.New("the Postfix service is stopped or does not deliver to Dovecot on this host; " +
	"start it and set virtual_transport or mailbox_transport")

// listRecipients returns Dovecot's users. The first entry is used as a sample,
// so an enabled account is prepended if one can be found.
func (h *host) listRecipients() ([]string, error) {
	users, err := h.setup.Server().ListUsers(h.ctx)
	for _, name := range dovecot.SampleUsers(users) {
		if _, lookupErr := h.setup.Server().Doveadm(h.ctx, "user", "-u", "--", name); lookupErr == nil {
			return append([]string{name}, users...), err
		}
	}
	return users, err
}

func (h *host) detectDeliveryPaths() (postfix.Routes, error) {
	users, err := h.listRecipients()
	if err != nil {
		return postfix.Routes{}, err
	}
	paths, err := postfix.DetectRoutes(h.ctx, users, h.setup.ListLMTPPorts())
	if err != nil {
		return paths, ConfigError{err}
	}
	return paths, nil
}

// detectTransports finds the Postfix parameters that deliver to Dovecot and
// adds their values to h.saved.Postfix, alongside those saved by an earlier run
// or by the other server.
func (h *host) detectTransports() error {
	if postfix.IsRunning(h.ctx) {
		paths, err := h.detectDeliveryPaths()
		if err != nil {
			return err
		}
		if err := h.reachLMTP(); err != nil {
			return ConfigError{err}
		}

		// Detected values override saved ones. If an installer has reset a
		// parameter since we changed it, Disconnect should restore the newer
		// value.
		all := postfix.Settings{}
		maps.Copy(all, h.saved.Postfix)
		maps.Copy(all, paths.Settings)
		h.saved.Postfix = all
		h.saved.AddsOriginalTo = h.saved.AddsOriginalTo || paths.AddsOriginalTo
	}
	if h.isBehindPostfix() && len(h.saved.Postfix) == 0 {
		return errNoTransport
	}
	return nil
}

// reachLMTP returns an error unless Dovecot is listening on the LMTP port that
// the members use.
func (h *host) reachLMTP() error {
	addr := net.JoinHostPort(h.Servers.Self().Addr, strconv.Itoa(h.setup.LMTPPort))
	c, err := system.DialWith(new(net.Dialer), context.Background(), "tcp", addr)
	if err != nil {
		return fmt.Errorf("cannot connect to Dovecot: %w; check that it is running and listening for LMTP on that address", err)
	}
	return c.Close()
}

// connectPostfix configures Postfix to deliver to the local member, falling
// back to the other server's.
func (h *host) connectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	paths, err := h.detectDeliveryPaths()
	if err != nil {
		return err
	}
	paths.AddsOriginalTo = h.saved.AddsOriginalTo // a rerun can't see the original transports
	if paths.SplitsAtDelivery(h.saved.Postfix) {
		if err := h.limitRecipients(); err != nil {
			return err
		}
	}

	own, _, _ := net.SplitHostPort(h.member.Values.SMTP.Listen)
	members := []string{net.JoinHostPort(cmp.Or(own, "127.0.0.1"), h.SMTPPort), net.JoinHostPort(h.Servers.Peer().Addr, h.SMTPPort)}
	plan := paths.Plan(h.saved.Postfix, postfix.Transport(members))
	fmt.Fprintf(h.Out, "\nPostfix: add the mailraft and %s services to master.cf, and set in main.cf:\n", postfix.BounceService)
	for _, name := range slices.Sorted(maps.Keys(plan)) {
		fmt.Fprintf(h.Out, "+ %s = %s\n", name, plan[name])
	}

	if !h.IsDryRun {
		if err := paths.Connect(h.ctx, plan); err != nil {
			return err
		}
	}

	verb := "restart"
	if h.isReplacing() { // only the fallback address has changed
		verb = "reload-or-restart"
	}
	if err := h.runSystemctl(verb, "postfix"); err != nil {
		return err
	}

	if paths.Filter != "" && postfix.ProbeFilter(paths.Filter) != postfix.SMTPBackend {
		h.printf("ACTION REQUIRED: mail will stay queued in Postfix until you configure the filter at %s "+
			"to deliver to %s instead of Dovecot\n"+
			"(spampd: DESTPORT in /etc/default/spampd) and restart it. Once it is up, run: postqueue -f\n\n", paths.Filter, members[0])
	}
	return h.routeDSNs()
}

// detectFilterUsers determines which system users run the content filter
// between Postfix and the member, if there is one. The result goes in h.saved,
// so that the firewall still allows the filter when it's temporarily stopped.
func (h *host) detectFilterUsers() {
	_, port, err := net.SplitHostPort(postfix.DetectFilter(h.ctx, h.setup.ListLMTPPorts()))
	if err != nil || !h.isBehindPostfix() {
		h.saved.HasFilter = false
		return
	}

	// A compromised webmail account could bind a stopped filter's port and so
	// gain access to the member. We therefore show the admin which user we
	// allow on the first run, and require confirmation for any later change.
	found := h.listenerUIDs(port)
	names, confirmation := joinUsernames(found), "filter-"+joinUsernames(found)
	switch {
	case len(found) == 0 || slices.Equal(found, h.saved.FilterUsers):
		// The filter is stopped or unchanged.
	case len(h.saved.FilterUsers) == 0 || slices.Contains(h.Confirmations, confirmation):
		h.saved.FilterUsers = found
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
	listeners, _ := program.Run(h.ctx, "", "ss", "-Hltnp", "sport = :"+port)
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

var listeningProcess = regexp.MustCompile(`,pid=(\d+),`)

// routeDSNs makes each member send its DSNs through the Postfix on its own
// host, unless the admin has already chosen a next hop. The witness has no
// Postfix, but it doesn't deliver mail, and only sends alerts when no other
// member can be the leader.
func (h *host) routeDSNs() error {
	const parameter = "notice-next-hop"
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

func (h *host) disconnectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}

	// The filter must not still point at the member, which would reject
	// Postfix's LMTP and cause mail to bounce.
	filter := postfix.DetectFilter(h.ctx, h.setup.ListLMTPPorts())
	if filter != "" && postfix.ProbeFilter(filter) == postfix.SMTPBackend {
		return fmt.Errorf("first point the filter at %s back to Dovecot and restart it; "+
			"mail will then stay queued until you rerun this command", filter)
	}

	h.println("Postfix: remove the mailraft service from master.cf, and restore in main.cf:")
	for _, name := range slices.Sorted(maps.Keys(h.saved.Postfix)) {
		h.printf("+ %s = %s\n", name, cmp.Or(h.saved.Postfix[name], "(default)"))
	}
	if err := postfix.Disconnect(h.ctx, h.saved.Postfix); err != nil {
		return err
	}
	if err := h.runSystemctl("try-restart", "postfix"); err != nil { // closes its sessions with the members
		return err
	}
	_ = h.runProgram("postqueue", "-f") // retry mail deferred by the filter; fails if Postfix is stopped
	return nil
}

// closeDSNPort removes Postfix's listener for DSNs. It's a separate step after
// disconnectPostfix, because the members can generate bounces until their
// queues are empty.
func (h *host) closeDSNPort() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	if err := postfix.RemoveBounceListener(h.ctx); err != nil {
		return err
	}
	return h.runSystemctl("try-restart", "postfix")
}
