package mailhost

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/textproto"
	"slices"
	"strconv"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/postfix"
)

// The site's Postfix must give the mail for mailboxes to the members instead of Dovecot. This file changes that, and changes it back.

// findTransports adds the settings by which Postfix stores mail to those that an earlier run has changed.
func (h *host) findTransports() error {
	if postfix.IsRunning(h.ctx) {
		users, err := doveadm.Server{}.ListUsers(h.ctx)
		if err != nil {
			return err
		}
		ways, err := postfix.FindWays(h.ctx, users, h.setup.ListLMTPPorts())
		if err == nil {
			err = h.checkRecipients(ways.Samples)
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
	h.println("\nPostfix gets the service mailraft in master.cf, and in main.cf:")
	for _, name := range slices.Sorted(maps.Keys(h.saved.Postfix)) {
		h.printf("- %s = %s\n+ %[1]s = %[3]s\n", name, cmp.Or(h.saved.Postfix[name], "(default)"), transport)
	}
	if !h.IsDryRun {
		if err := postfix.Connect(h.ctx, h.saved.Postfix, transport); err != nil {
			return err
		}
	}
	return h.runSystemctl("restart", "postfix")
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
