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

// The site's Postfix must give the mail for mailboxes to the members instead of Dovecot. This file changes that, and changes it back.

// checkTransports returns all that keeps Postfix from being connected. It changes nothing, and needs no member.
func (h *host) checkTransports() error {
	if !postfix.IsRunning(h.ctx) {
		return nil
	}

	users, _ := h.listRecipients() // the plan for Dovecot reports a failure
	ways, err := postfix.FindWays(h.ctx, users, h.setup.ListLMTPPorts())
	lacksWay := h.isBehindPostfix() && len(ways.Settings)+len(h.saved.Postfix) == 0
	if err == nil && lacksWay {
		err = errNoTransport
	}

	// Only the installation checks the names, because one new user must not block a repair or a replacement.
	if len(ways.Settings) > 0 && len(h.saved.Postfix) == 0 {
		err = errors.Join(err, h.setup.CheckLowerCase(h.ctx, users))
	}
	if ways.AddsDeliveredTo {
		err = errors.Join(err, h.setup.CheckDeliveredTo())
	}
	return errors.Join(err, h.setup.CheckLMTP(h.ctx, ways.Samples, ways.Delimiters), postfix.CheckNoticePort(h.ctx))
}

var errNoTransport = errors.New("the Postfix service is stopped or does not deliver to Dovecot on this host; " +
	"start it and set virtual_transport or mailbox_transport")

// listRecipients returns the users of Dovecot. The list begins with an enabled account, because the first user serves as a sample.
func (h *host) listRecipients() ([]string, error) {
	users, err := h.setup.Server().ListUsers(h.ctx)
	for _, name := range dovecot.SampleUsers(users) {
		if _, unknown := h.setup.Server().Doveadm(h.ctx, "user", "-u", "--", name); unknown == nil {
			return append([]string{name}, users...), err
		}
	}
	return users, err
}

func (h *host) findWays() (postfix.Ways, error) {
	users, err := h.listRecipients()
	if err != nil {
		return postfix.Ways{}, err
	}
	ways, err := postfix.FindWays(h.ctx, users, h.setup.ListLMTPPorts())
	if err != nil {
		return ways, ConfigError{err}
	}
	return ways, nil
}

// findTransports adds the settings by which Postfix stores mail to those that an earlier run, or the other server, has changed.
func (h *host) findTransports() error {
	if postfix.IsRunning(h.ctx) {
		ways, err := h.findWays()
		if err != nil {
			return err
		}
		if err := h.reachLMTP(); err != nil {
			return ConfigError{err}
		}

		// If an installer has set a parameter anew, the way back restores that value.
		all := postfix.Settings{}
		maps.Copy(all, h.saved.Postfix)
		maps.Copy(all, ways.Settings)
		h.saved.Postfix = all
		h.saved.AddsOriginalTo = h.saved.AddsOriginalTo || ways.AddsOriginalTo
	}
	if h.isBehindPostfix() && len(h.saved.Postfix) == 0 {
		return errNoTransport
	}
	return nil
}

// reachLMTP returns an error unless Dovecot has opened the port for the members.
func (h *host) reachLMTP() error {
	addr := net.JoinHostPort(h.Servers.Self().Addr, strconv.Itoa(h.setup.LMTPPort))
	c, err := system.DialWith(new(net.Dialer), context.Background(), "tcp", addr)
	if err != nil {
		return fmt.Errorf("cannot connect to Dovecot: %w; check that it is running and listening for LMTP on that address", err)
	}
	return c.Close()
}

// connectPostfix lets Postfix pass mail to the member of this host, and to the other one if that fails.
func (h *host) connectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	ways, err := h.findWays()
	if err != nil {
		return err
	}
	ways.AddsOriginalTo = h.saved.AddsOriginalTo // a repeated command no longer finds the old ways
	if ways.SplitsAtDelivery(h.saved.Postfix) {
		if err := h.limitRecipients(); err != nil {
			return err
		}
	}

	own, _, _ := net.SplitHostPort(h.member.Values.SMTP.Listen)
	members := []string{net.JoinHostPort(cmp.Or(own, "127.0.0.1"), h.SMTPPort), net.JoinHostPort(h.Servers.Peer().Addr, h.SMTPPort)}
	plan := ways.Plan(h.saved.Postfix, postfix.Transport(members))
	fmt.Fprintf(h.Out, "\nPostfix: add the mailraft and %s services to master.cf, and set in main.cf:\n", postfix.NoticeService)
	for _, name := range slices.Sorted(maps.Keys(plan)) {
		fmt.Fprintf(h.Out, "+ %s = %s\n", name, plan[name])
	}

	if !h.IsDryRun {
		if err := ways.Connect(h.ctx, plan); err != nil {
			return err
		}
	}

	verb := "restart"
	if h.isReplacing() { // only the address of the second member changes
		verb = "reload-or-restart"
	}
	if err := h.runSystemctl(verb, "postfix"); err != nil {
		return err
	}

	if ways.Filter != "" && postfix.AskFilter(ways.Filter) != postfix.SMTPBackend {
		h.printf("ACTION REQUIRED: mail will stay queued in Postfix until you configure the filter at %s "+
			"to deliver to %s instead of Dovecot\n"+
			"(spampd: DESTPORT in /etc/default/spampd) and restart it. Once it is up, run: postqueue -f\n\n", ways.Filter, members[0])
	}
	return h.routeNotices()
}

// findFilterUsers finds the system users of the filter between Postfix and the member, if there is one. They are saved,
// so that the firewall also admits a filter that does not run just now.
func (h *host) findFilterUsers() {
	_, port, err := net.SplitHostPort(postfix.FindFilter(h.ctx, h.setup.ListLMTPPorts()))
	if err != nil || !h.isBehindPostfix() {
		h.saved.HasFilter = false
		return
	}

	// A hacked webmail can take the port of a stopped filter, and would then be admitted to the member. So the administrator
	// sees which user the first run admits, and must consent to each later change.
	found := h.findListeningUsers(port)
	names, consent := nameUsers(found), "filter-"+nameUsers(found)
	switch {
	case len(found) == 0 || slices.Equal(found, h.saved.FilterUsers):
		// The filter is stopped, or has not changed.
	case len(h.saved.FilterUsers) == 0 || slices.Contains(h.Consents, consent):
		h.saved.FilterUsers = found
		h.printf("Note: the filter on port %s runs as %s, so that user is allowed to submit mail to mailraft.\n", port, names)
	default:
		h.printf("WARNING: user %s is listening on filter port %s, but the filter used to run as %s. Check the process with \"ss -ltnp\". "+
			"If it is your filter, mail will stay queued until you run: mailraft host firewall --confirm %s\n",
			names, port, nameUsers(h.saved.FilterUsers), consent)
	}
	h.saved.HasFilter = true
}

// findListeningUsers returns the system users of the processes that listen on a port, in order. It returns none if ss fails.
func (h *host) findListeningUsers(port string) []int {
	var users []int
	listeners, _ := program.Run(h.ctx, "", "ss", "-Hltnp", "sport = :"+port)
	for _, match := range listeningProcess.FindAllStringSubmatch(listeners, -1) {
		if info, err := system.Stat("/proc/" + match[1]); err == nil {
			users = append(users, int(info.Sys().(*syscall.Stat_t).Uid))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(users)))
}

// nameUsers returns the names of system users as one word, such as "root+spampd". A user without a name keeps its number.
func nameUsers(uids []int) string {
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

// routeNotices lets each member give its bounces to the Postfix on its own host, unless the administrator has chosen a server.
// The witness has no Postfix, but it delivers no mail, and sends alerts only while no other member can lead.
func (h *host) routeNotices() error {
	const parameter = "notice-next-hop"
	var shown api.List[api.Parameter]
	if err := h.Member.Get(h.ctx, "/v1/parameters", url.Values{"name": {parameter}}, &shown); err != nil {
		return fmt.Errorf("cannot read %s: %w", parameter, err)
	}

	if slices.ContainsFunc(shown.Items, func(p api.Parameter) bool { return p.Value != "" }) {
		return nil
	}
	order := &api.ParameterOrder{Set: map[string]string{parameter: postfix.NoticeHop}}
	return h.changeBoundary("set "+parameter+" to "+postfix.NoticeHop, "/v1/parameters", order)
}

func (h *host) disconnectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}

	// The member would refuse the LMTP of Postfix, and the mail would bounce.
	filter := postfix.FindFilter(h.ctx, h.setup.ListLMTPPorts())
	if filter != "" && postfix.AskFilter(filter) == postfix.SMTPBackend {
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
	if err := h.runSystemctl("try-restart", "postfix"); err != nil { // ends its sessions with the members
		return err
	}
	_ = h.runProgram("postqueue", "-f") // for mail that has waited for the filter; it fails if Postfix is stopped
	return nil
}

// closeNoticePort comes after disconnectPostfix, because the members may write bounces until their queue is empty.
func (h *host) closeNoticePort() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	if err := postfix.CloseNoticePort(h.ctx); err != nil {
		return err
	}
	return h.runSystemctl("try-restart", "postfix")
}
