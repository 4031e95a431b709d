package mailhost

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/textproto"
	"slices"
	"strconv"

	"mailraft/admin/api"
	"mailraft/internal/program"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/postfix"
)

// The site's Postfix must give the mail for mailboxes to the members instead of Dovecot. This file changes that, and changes it back.

// checkTransports returns all that keeps Postfix from being connected. It changes nothing, and needs no member.
func (h *host) checkTransports() error {
	if !postfix.IsRunning(h.ctx) {
		return nil
	}
	users, _ := doveadm.Server{}.ListUsers(h.ctx) // the plan for Dovecot reports a failure
	_, err := postfix.FindWays(h.ctx, users, h.setup.ListLMTPPorts())
	return errors.Join(err, postfix.CheckNoticePort(h.ctx))
}

// findTransports adds the settings by which Postfix stores mail to those that an earlier run has changed.
func (h *host) findTransports() error {
	if postfix.IsRunning(h.ctx) {
		users, err := doveadm.Server{}.ListUsers(h.ctx)
		if err != nil {
			return err
		}
		ways, err := postfix.FindWays(h.ctx, users, h.setup.ListLMTPPorts())
		if err == nil {
			err = errors.Join(h.checkRecipients(ways.Samples), h.checkTransports())
		}
		if err != nil {
			return ConfigError{err}
		}
		maps.Copy(ways.Settings, h.saved.Postfix)
		h.saved.Postfix = ways.Settings
	}
	if h.isBehindPostfix() && len(h.saved.Postfix) == 0 {
		return errors.New("no running Postfix passes mail to Dovecot here; start it, and set its virtual_transport or mailbox_transport")
	}
	return nil
}

// checkRecipients returns an error unless the LMTP of this host accepts the addresses. It sends no message.
func (h *host) checkRecipients(addresses []string) error {
	c, err := textproto.Dial("tcp", net.JoinHostPort(h.Servers[0].Addr, strconv.Itoa(h.setup.LMTPPort)))
	if err != nil {
		return fmt.Errorf("connect to Dovecot: %w", err)
	}
	defer c.Close()
	commands := []string{"LHLO localhost", "MAIL FROM:<>"}
	for _, address := range addresses {
		commands = append(commands, "RCPT TO:<"+address+">")
	}
	_, _, _ = c.ReadResponse(2) // after a failed greeting, the first command fails too
	for _, command := range commands {
		_ = c.PrintfLine("%s", command) // the reply shows a failure
		if _, _, err := c.ReadResponse(2); err != nil {
			return fmt.Errorf("mail would bounce, because Dovecot's LMTP answers %s with %w; on both servers, give Dovecot the "+
				"recipient_delimiter of Postfix, and an auth_username_format that drops the domain of system users", command, err)
		}
	}
	return nil
}

// connectPostfix lets Postfix pass mail to the member of this host, and to the other one if that fails.
func (h *host) connectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	own, _, _ := net.SplitHostPort(h.member.Values.SMTP.Listen)
	hop := func(addr string) string { return "[" + addr + "]:" + h.SMTPPort }
	transport := postfix.Transport([]string{hop(cmp.Or(own, "127.0.0.1")), hop(h.Servers[1].Addr)})
	fmt.Fprintf(h.Out, "\nPostfix gets the services mailraft and %s in master.cf, and in main.cf:\n", postfix.NoticeService)
	for _, name := range slices.Sorted(maps.Keys(h.saved.Postfix)) {
		fmt.Fprintf(h.Out, "- %s = %s\n+ %[1]s = %[3]s\n", name, cmp.Or(h.saved.Postfix[name], "(default)"), transport)
	}
	if !h.IsDryRun {
		if err := postfix.Connect(h.ctx, h.saved.Postfix, transport); err != nil {
			return err
		}
	}
	if err := h.runSystemctl("restart", "postfix"); err != nil {
		return err
	}
	return h.routeNotices()
}

// routeNotices lets each member give its bounces to the Postfix on its own host, unless the administrator has chosen a server.
// The witness has no Postfix, but it delivers no mail, and sends alerts only while no other member can lead.
func (h *host) routeNotices() error {
	const parameter = "notice-next-hop"
	out, err := program.Run(h.ctx, "", "mailraft", "config", "show", parameter, "-o", "json")
	if err != nil {
		return err
	}

	var shown api.List[api.Parameter]
	if err := json.Unmarshal([]byte(out), &shown); err != nil {
		return fmt.Errorf("read %s: %w", parameter, err)
	}
	if slices.ContainsFunc(shown.Items, func(p api.Parameter) bool { return p.Value != "" }) {
		return nil
	}

	fmt.Fprintf(h.Out, "mailraft config set %s=%s\n", parameter, postfix.NoticeHop)
	if h.IsDryRun {
		return nil
	}
	return h.runProgram("mailraft", "config", "set", parameter+"="+postfix.NoticeHop)
}

func (h *host) disconnectPostfix() error {
	if len(h.saved.Postfix) == 0 {
		return nil
	}
	h.println("Postfix loses the service mailraft in master.cf, and gets back in main.cf:")
	for name, value := range h.saved.Postfix {
		h.printf("+ %s = %s\n", name, cmp.Or(value, "(default)"))
	}
	if err := postfix.Disconnect(h.ctx, h.saved.Postfix); err != nil {
		return err
	}
	return h.runSystemctl("try-restart", "postfix") // ends its sessions with the members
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
