package mailhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"

	"mailraft/mailhost/dovecot"
	"mailraft/member/config"
)

// connect leads mail and mail programs to the active Dovecot. It first checks all that could fail. Postfix is changed last,
// so that mail takes the new way only when that is complete.
func (h *host) connect() error {
	if _, err := exec.LookPath("haproxy"); err != nil {
		return fmt.Errorf("%w; on Debian, run: apt install haproxy", err)
	}
	if h.setup.DoveadmPort == 0 {
		return errors.New(`this Dovecot is not part of a pair; first run "mailraft dovecot setup" with --doveadm-port or --peer`)
	}
	if h.findDatabase(); len(h.Servers) != 2 || !h.hasOwnCopy {
		return errors.New("no database has one copy on this host and one on that of another member; " +
			`add it with the addresses that "mailraft boundary members" shows`)
	}
	if err := h.checkIMAPAddresses(); err != nil {
		return err
	}
	h.saved.Database, h.saved.Servers = h.Database.Name, h.Servers

	// findTransports asks Dovecot. If that has lost the settings of an earlier run, it first needs them back.
	wasConnected := len(h.setup.Moved) > 0
	if wasConnected && h.checkRecipients(nil) != nil {
		return h.pauseService(h.protect, h.connectMember, h.connectUsers, h.findTransports, h.save, h.connectPostfix)
	}

	if err := h.findTransports(); err != nil {
		return err
	}
	return h.pauseService(h.protect, h.connectMember, h.connectUsers, h.connectPostfix)
}

// pauseService runs steps while the service of this host is stopped, because it would report their restarts as faults. After
// a failure, it starts the service only if an earlier run has enabled it.
func (h *host) pauseService(steps ...func() error) error {
	wasEnabled := h.runProgram("systemctl", "is-enabled", hostService) == nil
	if wasEnabled {
		steps = slices.Insert(steps, 0, func() error { return h.runSystemctl("stop", hostService) })
	}
	err := runSteps(steps...)

	h.ctx = context.WithoutCancel(h.ctx) // an interrupted command must not leave the server unwatched
	switch {
	case err == nil:
		return errors.Join(h.runSystemctl("enable", hostService), h.runSystemctl("restart", hostService))
	case wasEnabled:
		return errors.Join(err, h.runSystemctl("start", hostService))
	}
	return err
}

// checkIMAPAddresses returns an error if the members would reach HAProxy, and so perhaps another copy, when they ask a copy.
func (h *host) checkIMAPAddresses() error {
	for _, c := range h.Database.Copies {
		u, err := url.Parse(c.IMAP)
		if err != nil || c.IMAP == "" {
			continue
		}
		if port, _ := strconv.Atoi(u.Port()); port < dovecot.DirectBy {
			return fmt.Errorf("the IMAP address of copy %s would lead to HAProxy; add %d to its port: "+
				"mailraft database copy set %s %s --imap URL",
				c.Name, dovecot.DirectBy, h.Database.Name, c.Name)
		}
	}
	return nil
}

// listOwnAddresses returns the addresses from which Postfix and HAProxy connect.
func (h *host) listOwnAddresses() []string {
	return []string{"127.0.0.1", "::1", h.Servers[0].Addr, h.Servers[1].Addr}
}

// connectMember lets the member trust both Postfixes, and answer both HAProxies.
func (h *host) connectMember() error {
	old, smtp := h.member.Text(), h.member.Values.SMTP
	addOwn := func(list []string) []string {
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(list, h.listOwnAddresses()))))
	}
	err := h.member.Set("http.listen", ":"+h.HTTPPort)
	if len(h.saved.Postfix) > 0 {
		err = errors.Join(err, h.member.SetList("smtp.relay-networks", addOwn(smtp.RelayNetworks)),
			h.member.SetList("smtp.limits.exempt-networks", addOwn(smtp.Limits.ExemptNetworks)))
	}
	if _, invalid := h.member.Complete(); err != nil || invalid != nil {
		return ConfigError{cmp.Or(err, invalid)}
	}
	h.showChange(config.DefaultPath, old, h.member.Text())
	if !h.IsDryRun {
		if err := h.member.Save(); err != nil {
			return err
		}
	}
	return h.runSystemctl("restart", config.ServiceName)
}

// connectUsers gives the ports for mail programs to HAProxy. If that fails, both programs get their old settings back.
func (h *host) connectUsers() error {
	oldProxy, _ := os.ReadFile(haproxyFile) // there is none at the first run
	h.setup.Proxies, h.setup.Moved = h.listOwnAddresses(), h.Ports
	plan, err := h.setup.Plan(h.ctx)
	if err != nil {
		return ConfigError{err}
	}
	if err := h.writeTemplate(haproxyFile, "haproxy", "-c", "-f"); err != nil {
		return err
	}
	printFileChanges(h.Out, h.setup, plan)
	if !h.IsDryRun {
		if err := plan.Apply(h.ctx); err != nil {
			return ConfigError{err}
		}
	}
	if err := h.runSystemctl("enable", haproxyService); err != nil {
		return err
	}
	if err := h.runSystemctl("restart", "dovecot", haproxyService); err != nil {
		err = fmt.Errorf("the ports could not be moved: %w", plan.Undo(err))
		if len(oldProxy) > 0 {
			return errors.Join(err, os.WriteFile(haproxyFile, oldProxy, 0o600), h.runSystemctl("restart", "dovecot", haproxyService))
		}
		err = errors.Join(err, h.runSystemctl("disable", "--now", haproxyService), os.Remove(haproxyFile))
		return errors.Join(err, h.runSystemctl("restart", "dovecot"))
	}
	return nil
}
